"""The application of visitors.py, with one of the replayed libraries."""

import os
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from replayed_libraries import (
    AspNet,
    Library,
    Magento,
    Session,
    Spring,
    SpringIndexed,
    SpringSorted,
    new_id,
)

LIBRARIES = {
    "spring": Spring,
    "spring-indexed": SpringIndexed,
    "spring-sorted": SpringSorted,
    "aspnet": AspNet,
    "magento": Magento,
}
ADDRESS = os.environ["REDIS_URL"].removeprefix("redis://")
idle: list[Library] = []


def handle(library: Library, cookie: str, action: str, user: str = "") -> Session:
    session = Session()
    if cookie and (data := library.load(cookie)):
        session = Session(cookie, cookie, data)
    if action == "logout":
        library.delete(session)
        return Session()
    if action == "login":
        session.id, session.data = new_id(), {"user": user, "count": "0"}
    elif action == "add":
        session.data["count"] = str(int(session.data["count"]) + 1)
    session.data.setdefault("count", "0")
    library.save(session)
    return session


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        try:
            library = idle.pop()
        except IndexError:
            library = LIBRARIES[sys.argv[1]](ADDRESS)
        cookie = self.headers["Cookie"].removeprefix("id=")
        session = handle(library, cookie, *self.path[1:].split("/"))
        idle.append(library)
        self.send_response_only(200)
        self.send_header("Set-Cookie", f"id={session.id}")
        self.end_headers()
        text = "{user} {count}".format(**session.data) if "user" in session.data else "anonymous"
        self.wfile.write(text.encode())


server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
print(f"http://127.0.0.1:{server.server_port}", flush=True)
server.serve_forever()
