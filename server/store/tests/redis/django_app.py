"""The application of visitors.py, with Django's sessions in its cache for Redis."""

import os

from django.conf import settings
from django.core.cache import cache
from django.core.servers.basehttp import run
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse
from django.urls import path

BACKEND = "django.core.cache.backends.redis.RedisCache"
settings.configure(
    CACHES={"default": {"BACKEND": BACKEND, "LOCATION": os.environ["REDIS_URL"]}},
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    ROOT_URLCONF=__name__,
    SECRET_KEY="for tests",
    LOGGING_CONFIG=None,
)


def handle(request: HttpRequest, action: str, user: str = "") -> HttpResponse:
    session = request.session
    if action == "login":
        session.cycle_key()
        session.update({"user": user, "count": 0})
    elif action == "add":
        session["count"] += 1
    elif action == "logout":
        session.flush()
    text = f"{session['user']} {session['count']}" if "user" in session else "anonymous"
    return HttpResponse(text)


def print_url(port: int) -> None:
    print(f"http://127.0.0.1:{port}", flush=True)


urlpatterns = [path("<action>", handle), path("<action>/<user>", handle)]
cache.get("nothing")  # Loads redis-py before the first request is timed.
run("127.0.0.1", 0, get_wsgi_application(), threading=True, on_bind=print_url)
