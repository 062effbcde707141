"""A scripted model with OpenAI's chat completions API, and the shop that the agents' tools call."""

import argparse
import contextlib
import json
from collections.abc import Callable, Sequence
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple

Json = dict[str, Any]
# Maps a request's method, path and body to the response's status and body.
Responder = Callable[[str, str, Any], tuple[int, Json]]


class ToolCall(NamedTuple):
    tool: str
    order: str


Script = Sequence[Sequence[ToolCall]]

# The tool calls of each turn. The turn after the last one returns text.
SCRIPT: Script = [
    [ToolCall("find_order", "A-1"), ToolCall("find_order", "A-2")],
    [ToolCall("refund", "A-1")],
]


def turn_of(request: Json) -> int:
    """Derives the turn from the transcript, so that a repeated request gets the same response."""
    return 1 + sum(message["role"] == "assistant" for message in request["messages"])


def complete(request: Json, script: Script) -> Json:
    turn = turn_of(request)
    message: Json = {"role": "assistant", "content": None}
    if turn <= len(script):
        message["tool_calls"] = [
            {
                "id": f"call-{turn}-{number}",
                "type": "function",
                "function": {"name": call.tool, "arguments": json.dumps({"order": call.order})},
            }
            for number, call in enumerate(script[turn - 1], 1)
        ]
    else:
        message["content"] = f"The result of the refund: {request['messages'][-1]['content']}"
    reason = "tool_calls" if "tool_calls" in message else "stop"
    return {
        "id": f"completion-{turn}",
        "object": "chat.completion",
        "created": 1,
        "model": request["model"],
        "choices": [{"index": 0, "message": message, "finish_reason": reason}],
        "usage": {"prompt_tokens": 1, "completion_tokens": 1, "total_tokens": 2},
    }


def respond(method: str, path: str, body: Any, script: Script = SCRIPT) -> tuple[int, Json]:
    match method, path.split("/")[1:]:
        case "POST", ["v1", "chat", "completions"]:
            return 200, complete(body, script)
        case "GET", ["v1", "shop", "orders", order]:
            return 200, {"order": order, "status": "lost" if order == "A-1" else "delivered"}
        case "POST", ["v1", "shop", "refunds", order]:
            return 200, {"order": order, "status": "refunded"}
    return 404, {"error": {"message": f"the mock has no route {method} {path}"}}


def listen(port: int, responder: Responder = respond) -> ThreadingHTTPServer:
    class Handler(BaseHTTPRequestHandler):
        def serve(self) -> None:
            text = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            status, response = responder(self.command, self.path, json.loads(text or "null"))
            content = json.dumps(response).encode()
            # The worker may have been killed meanwhile.
            with contextlib.suppress(ConnectionError):
                self.send_response(status)
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(content)))
                self.end_headers()
                self.wfile.write(content)

        do_GET = do_POST = serve

    return ThreadingHTTPServer(("127.0.0.1", port), Handler)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--port", type=int, default=8099, help="port on 127.0.0.1 (default: 8099)")
    with listen(parser.parse_args().port) as server, contextlib.suppress(KeyboardInterrupt):
        print(f"listening on http://127.0.0.1:{server.server_port}/v1", flush=True)
        server.serve_forever()
