// The dialog that confirms an action. It is outside `main`, so refreshes do not disturb its inputs.

import { ask, Disconnected, post } from "../api.js";
import { html, rememberFocus, update } from "../dom.js";
import { commandBox } from "./command.js";
import { notice, prose } from "./symbols.js";

/** Open the dialog for `target`, which names an action and what it applies to. */
export function openDialog(target) {
  return new ActionDialog(target).open();
}

class ActionDialog {
  #target;
  #element = html("dialog", { "aria-labelledby": "dialog-title" });
  /** Lets the island deduplicate a signal that is confirmed again after a lost response. */
  #requestId = crypto.randomUUID();
  #content = null;
  #values = {};
  #preview = null;
  #previewNumber = 0;
  #error = null;
  #result = null;
  #isSending = false;

  constructor(target) {
    this.#target = target;
  }

  async open() {
    const element = this.#element;
    const restoreFocus = rememberFocus(); // the action may remove the button that offered it
    const closeIfIdle = () => this.#isSending || element.close();
    addEventListener("hashchange", closeIfIdle);
    element.onclose = () => {
      if (this.#isSending) return element.showModal(); // the user must see the outcome
      removeEventListener("hashchange", closeIfIdle);
      element.remove();
      restoreFocus();
    };
    element.onkeydown = (event) => this.#onKey(event);
    document.body.append(element);
    this.#draw();
    element.showModal();
    try {
      this.#content = await ask("dialog", this.#target);
      for (const { name, value } of this.#content.inputs) this.#values[name] = value;
      await this.#loadPreview();
      const first = ["input[type=text][value='']", "input", ".confirm", "select"];
      first
        .map((selector) => element.querySelector(selector))
        .find(Boolean)
        ?.focus();
    } catch (error) {
      this.#error = error.message;
      this.#draw();
    }
  }

  get #inputs() {
    const inputs = this.#content?.inputs ?? [];
    return inputs.filter((input) => !input.depends_on || this.#values[input.depends_on]);
  }

  get #parameters() {
    // The server decodes `%` escapes in every parameter. Its own options are already escaped.
    const entries = this.#inputs.map(({ name, kind }) => {
      const value = this.#values[name];
      return [name, kind === "text" ? value.replaceAll("%", "%0025") : value];
    });
    return { ...this.#target, ...Object.fromEntries(entries) };
  }

  async #loadPreview() {
    this.#previewNumber += 1;
    const number = this.#previewNumber;
    const preview = await post("preview", this.#parameters).catch((error) => ({
      problem: error.message,
    }));
    if (number !== this.#previewNumber) return;
    this.#preview = preview;
    this.#draw();
  }

  async #onKey(event) {
    if (event.key !== "Enter" || event.isComposing) return;
    // Holding down the key that opened the dialog must not confirm it.
    if (event.repeat) return event.preventDefault();
    if (!event.target.matches("input")) return;
    event.preventDefault();
    await this.#loadPreview(); // the last preview may be of unfinished input
    if (this.#element.open) this.#element.querySelector(".confirm")?.click();
  }

  async #confirm() {
    this.#isSending = true;
    this.#error = null;
    this.#draw();
    try {
      this.#result = await post("act", { ...this.#parameters, request_id: this.#requestId });
      dispatchEvent(new Event("acted"));
    } catch (error) {
      const caveat = error instanceof Disconnected ? ". The action may have taken effect" : "";
      this.#error = error.message + caveat;
    }
    this.#isSending = false;
    this.#draw();
    this.#element.querySelector("footer button").focus();
  }

  #draw() {
    const content = this.#content;
    const result = this.#result;
    const fallbackTitle = this.#error ? "Action unavailable" : "Loading…";
    update(
      this.#element,
      html(
        "header",
        {},
        html("h2", { id: "dialog-title" }, content?.title ?? fallbackTitle),
        content && html("p", { class: "muted" }, html("bdi", {}, content.target)),
      ),
      content && !result && this.#form(),
      html(
        "div",
        { role: "status" },
        this.#error && notice("bad", sentence(this.#error)),
        result && notice("good", result.message),
        result?.warnings.map((warning) => notice("warning", sentence(warning))),
      ),
      this.#footer(),
    );
  }

  #form() {
    const { note, command, problem } = this.#preview;
    const oninput = ({ target }) => {
      this.#values[target.name] = target.type === "checkbox" && !target.checked ? "" : target.value;
      this.#error = null;
      this.#loadPreview();
    };
    const caption = this.#content.can_act
      ? "Equivalent command"
      : "This page is read-only. Run this command in a shell:";
    return html(
      "fieldset",
      { disabled: this.#isSending, oninput },
      html("p", {}, this.#content.text),
      this.#inputs.map((input) => field(input, this.#values[input.name])),
      problem && notice("warning", sentence(problem)),
      note ? notice("neutral", note) : null,
      command && html("div", {}, html("small", {}, caption), commandBox(command)),
      command === null && html("small", {}, "A shell command cannot contain these characters."),
    );
  }

  #footer() {
    const content = this.#content;
    const close = {
      type: "button",
      disabled: this.#isSending,
      onclick: () => this.#element.close(),
    };
    const confirm = {
      type: "button",
      class: `confirm ${content?.is_destructive ? "bad" : "accent"}`,
      disabled: this.#isSending || Boolean(this.#preview?.problem),
      onclick: () => this.#confirm(),
    };
    const canConfirm = content?.can_act && !this.#result;
    return html(
      "footer",
      {},
      html("button", close, "Close"),
      canConfirm && html("button", confirm, this.#isSending ? "Working…" : content.title),
    );
  }
}

function field({ name, label, kind, hint, options }, value) {
  const controls = {
    checkbox: () => html("input", { type: "checkbox", name, checked: Boolean(value) }),
    text: () =>
      html("input", { type: "text", name, value, spellcheck: "false", autocomplete: "off" }),
    select: () =>
      html(
        "select",
        { name },
        options.map(([id, text]) => html("option", { value: id, selected: id === value }, text)),
      ),
  };
  return html(
    "label",
    { class: kind, "data-key": name },
    html("span", {}, label),
    controls[kind](),
    hint ? html("small", {}, prose(hint)) : null,
  );
}

function sentence(message) {
  const capitalized = message.replace(/^[a-z](?=[a-z]* )/, (letter) => letter.toUpperCase());
  return prose(capitalized.replace(/\.?$/, "."));
}
