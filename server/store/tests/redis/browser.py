"""Requests to a web application. None is ever repeated."""

import itertools
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection, HTTPResponse


class Site:
    """The servers of one application, which take requests in turn."""

    def __init__(self, name: str, addresses: list[str]) -> None:
        self.name, self.addresses = name, itertools.cycle(addresses)
        self.waits_s: list[float] = []

    def get(self, path: str, cookie: str = "") -> tuple[HTTPResponse, str]:
        began = time.monotonic()
        with closing(HTTPConnection(next(self.addresses), timeout=60)) as connection:
            connection.request("GET", path, headers={"Cookie": cookie})
            response = connection.getresponse()
            text = response.read().decode()
        self.waits_s.append(time.monotonic() - began)
        return response, text

    def get_at_once(
        self, count: int, path: str, cookie: str = ""
    ) -> list[tuple[HTTPResponse, str]]:
        with ThreadPoolExecutor(count) as threads:
            return list(threads.map(self.get, [path] * count, [cookie] * count))


def cookies_of(response: HTTPResponse) -> str:
    cookies = (it.split(";")[0].split("=", 1) for it in response.headers.get_all("Set-Cookie", []))
    return "; ".join(f"{name}={value}" for name, value in dict(cookies).items() if value)
