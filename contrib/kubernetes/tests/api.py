"""A minimal client of the test cluster's API server."""

import http.client
import json
import ssl
from pathlib import Path
from typing import Any

Object = dict[str, Any]
PORT = 6443


class ApiError(OSError):
    pass


class Api:
    def __init__(self, certificate: Path, token: str) -> None:
        self.context = ssl.create_default_context(cafile=certificate)
        self.token = token

    def open(self, method: str, path: str, body: Object | None = None) -> http.client.HTTPResponse:
        connection = http.client.HTTPSConnection("127.0.0.1", PORT, context=self.context)
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind, "Connection": "close"}
        connection.request(method, path, json.dumps(body) if body else None, headers)
        answer = connection.getresponse()
        if answer.status >= 300:
            raise ApiError(f"{method} {path}: {answer.read().decode()}")
        return answer

    def ask(self, method: str, path: str, body: Object | None = None) -> Object:
        with self.open(method, path, body) as answer:
            result: Object = json.load(answer)
        return result

    def items(self, path: str) -> list[Object]:
        return list(self.ask("GET", path)["items"] or [])
