"""Replaces the mail server. Sending waits for the file `open`, and the first try of `flaky` fails."""

import time
from pathlib import Path

from django.core.mail.backends.base import BaseEmailBackend


class Backend(BaseEmailBackend):
    def send_messages(self, messages):
        Path("sending").touch()
        while not Path("open").exists():
            time.sleep(0.02)
        for message in messages:
            if message.subject == "flaky" and not Path("failed").exists():
                Path("failed").touch()
                raise ConnectionError("the mail server is busy")
            with open("sent", "a") as file:
                file.write(f"{message.subject}\n")
        return len(messages)
