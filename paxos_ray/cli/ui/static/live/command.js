// A shell command with a copy button.

import { html } from "../dom.js";

const FEEDBACK_MS = 2000;
const MAX_UNBROKEN_LENGTH = 20;

/** The button labels of recently copied commands, which must survive redraws. */
const feedback = new Map();

export function commandBox(command) {
  const onclick = async ({ currentTarget: button }) => {
    try {
      await navigator.clipboard.writeText(command);
      feedback.set(command, "Copied");
    } catch {
      getSelection().selectAllChildren(button.previousSibling);
      feedback.set(command, "Selected");
    }
    button.textContent = feedback.get(command);
    setTimeout(() => {
      feedback.delete(command);
      button.textContent = "Copy";
    }, FEEDBACK_MS);
  };
  // Browsers would otherwise wrap an option after one of its hyphens.
  const words = command.split(/( +)/).map((word) => {
    const isShort = word.trim() && word.length <= MAX_UNBROKEN_LENGTH;
    return isShort ? html("span", { class: "whole" }, word) : word;
  });
  const label = feedback.get(command) ?? "Copy";
  return html(
    "div",
    { class: "command" },
    html("code", {}, words),
    html("button", { type: "button", "aria-live": "polite", onclick }, label),
  );
}
