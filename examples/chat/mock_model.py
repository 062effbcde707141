"""A stand-in for a model, which streams a fixed text through OpenAI's chat completions API."""

import argparse
import contextlib
import json
import re
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

ANSWER = """This is question {number} of our conversation. I am only a mock, so here is something to try.

Reload this page while I am writing. The task continues on its worker, and the page shows the whole \
answer so far. Restart the web server, and the browser resumes after the last word that it has received.

If you kill the worker and start it again, a new attempt replaces the partial answer."""


class Model(BaseHTTPRequestHandler):
    token_seconds: float

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        number = sum(message["role"] == "user" for message in request["messages"])
        # The worker may be killed meanwhile.
        with contextlib.suppress(ConnectionError):
            self.send_response(200)
            self.send_header("Content-Type", "text/event-stream")
            self.end_headers()
            for token in re.findall(r"\S+\s*", ANSWER.format(number=number)):
                self.send_choice({"delta": {"content": token}})
                time.sleep(self.token_seconds)
            self.send_choice({"delta": {}, "finish_reason": "stop"})
            self.wfile.write(b"data: [DONE]\n\n")

    def send_choice(self, choice: dict[str, object]) -> None:
        chunk = {"object": "chat.completion.chunk", "choices": [{"index": 0, **choice}]}
        self.wfile.write(f"data: {json.dumps(chunk)}\n\n".encode())


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--port", type=int, default=8098, help="port on 127.0.0.1 (default: 8098)")
    parser.add_argument("--delay", type=float, default=0.2, help="seconds for each token (default: 0.2)")
    args = parser.parse_args()
    Model.token_seconds = args.delay
    with (
        ThreadingHTTPServer(("127.0.0.1", args.port), Model) as server,
        contextlib.suppress(KeyboardInterrupt),
    ):
        print(f"listening on http://127.0.0.1:{server.server_port}/v1", flush=True)
        server.serve_forever()
