"""A local server with OpenAI's API for chat completions.

Its model calls each tool that a word of the prompt names, and then answers with their results. It
repeats its ids of tool calls, as some real ones do."""

import json
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

API_KEY = "sk-never-to-be-stored"


class Provider(ThreadingHTTPServer):
    """A request takes one of the `faults`: a status with headers, `"break"`, `"hang"` or None."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        url = f"http://127.0.0.1:{self.server_port}/v1"
        self.variables = {"OPENAI_BASE_URL": url, "OPENAI_API_KEY": API_KEY, "no_proxy": "*"}
        self.requests = []
        self.faults = []
        self.integer = 30  # for the arguments of tools
        self.has_lost_client = threading.Event()
        threading.Thread(target=self.serve_forever, args=[0.01], daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        assert self.headers["Authorization"] == f"Bearer {API_KEY}"
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.requests.append(request)
        fault = self.server.faults.pop(0) if self.server.faults else None
        message = _answer(request, self.server.integer)
        if isinstance(fault, tuple):
            self._send(*fault, json.dumps({"error": {"message": "not now"}}))
        elif not request.get("stream"):
            self._send(200, {}, _completion("chat.completion", "stop", message=message))
        else:
            self._stream(message, fault)

    def _stream(self, message, fault):
        deltas = [{"content": token} for token in message.get("content", "")] or [message]
        chunks = [_completion("chat.completion.chunk", None, delta=delta) for delta in deltas]
        chunks += [_completion("chat.completion.chunk", "stop", delta={}), "[DONE]"]
        events = [f"data: {chunk}\n\n" for chunk in chunks]
        headers = {"Content-Type": "text/event-stream", "Content-Length": sum(map(len, events))}
        self._send(200, headers, "".join(events[:4] if fault else events))
        if fault == "hang":
            with suppress(ConnectionError):
                self.rfile.read(1)
            self.server.has_lost_client.set()

    def _send(self, status, headers, body):
        self.send_response(status)
        for name, value in {"Content-Type": "application/json", **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_):
        pass


def _answer(request, integer):
    messages = request["messages"]
    start = max(number for number, each in enumerate(messages) if each["role"] == "user")
    prompt = messages[start]["content"]
    results = [each["content"] for each in messages[start:] if each["role"] == "tool"]
    tools = {each["function"]["name"]: each["function"] for each in request.get("tools", [])}
    named = [tools[word] for word in prompt.split() if word in tools]
    if results or not named:
        return {"role": "assistant", "content": f"Done: {', '.join(results) or prompt[:1000]}"}
    calls = [_call(number, tool, integer) for number, tool in enumerate(named)]
    return {"role": "assistant", "tool_calls": calls}


def _call(number, tool, integer):
    parameters = tool["parameters"]["properties"].items()
    arguments = {
        name: integer if each["type"] == "integer" else "rope" for name, each in parameters
    }
    function = {"name": tool["name"], "arguments": json.dumps(arguments)}
    return {"index": number, "id": f"call_{number}", "type": "function", "function": function}


def _completion(kind, reason, **choice):
    choices = [{"index": 0, "finish_reason": reason, **choice}]
    return json.dumps(
        {"id": "1", "object": kind, "created": 1, "model": "gpt-4o", "choices": choices}
    )
