"""Serves the status of a chat at `http://127.0.0.1:PORT/ID`: `python page.py [PORT]`. It needs no worker."""

import re
import sys
from html import escape
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from chat import chat
from taskd_worker import ResultExpired, TaskdError


def render(status: dict[str, Any]) -> str:
    turns = "".join(
        f"<dt>{escape(turn['question'])}</dt><dd>{escape(turn['answer'])}</dd>" for turn in status["latest"]
    )
    heading = escape(f"{status['turns']} turns, {status['state']}")
    head = '<!doctype html><meta http-equiv="refresh" content="1"><title>Chat</title>'
    return f"{head}<h1>{heading}</h1><dl>{turns}</dl>"


class Page(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if not re.fullmatch("/[0-9a-f]{32}", self.path):
            return self.send_error(HTTPStatus.NOT_FOUND)
        try:
            status = chat.handle(self.path[1:]).get("status", timeout="5s")
        except ResultExpired:
            return self.send_error(HTTPStatus.NOT_FOUND)
        except (TaskdError, TimeoutError):
            return self.send_error(HTTPStatus.SERVICE_UNAVAILABLE)
        self.send_response(HTTPStatus.OK)
        self.send_header("Content-Type", "text/html; charset=utf-8")
        self.end_headers()
        self.wfile.write(render(status).encode())


if __name__ == "__main__":
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1]) if sys.argv[1:] else 8000), Page).serve_forever()
