"""Flask-Limiter's sliding window counter lets five requests pass for each path."""

import os

from flask import Flask, request
from flask_limiter import Limiter
from werkzeug.serving import make_server

app = Flask(__name__)
limiter = Limiter(
    lambda: request.path,
    app=app,
    storage_uri=os.environ["REDIS_URL"],
    # As docs/redis.md asks: a node may hold a command for 10 s.
    storage_options={"socket_timeout": 15},
    strategy="sliding-window-counter",
)


@app.get("/<user>")
@limiter.limit("5 per hour")
def log_in(user: str) -> str:
    return f"wrong password for {user}"


server = make_server("127.0.0.1", 0, app, threaded=True)
print(f"http://127.0.0.1:{server.port}", flush=True)
server.serve_forever()
