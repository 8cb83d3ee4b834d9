"""The application of visitors.py, with sessions in the cache of `django` or of `django-redis`."""

import os
import sys
from collections.abc import Callable

from django.conf import settings
from django.core.cache import caches
from django.core.servers.basehttp import run
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse
from django.urls import path
from resp import expect

Handler = Callable[[HttpRequest], HttpResponse]

HAS_LOCKS = sys.argv[1] == "django-redis"
BACKEND, DATABASE = {
    "django": ("django.core.cache.backends.redis.RedisCache", 2),
    "django-redis": ("django_redis.cache.RedisCache", 3),
}[sys.argv[1]]
URL = os.environ["REDIS_URL"]
# As docs/redis.md asks: a node may hold a command for 10 s.
OPTIONS = "socket_timeout=15"
settings.configure(
    CACHES={
        "default": {"BACKEND": BACKEND, "LOCATION": f"{URL}?{OPTIONS}"},
        "pages": {"BACKEND": BACKEND, "LOCATION": f"{URL}/{DATABASE}?{OPTIONS}"},
    },
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
    MIDDLEWARE=[f"{__name__}.lock_session", "django.contrib.sessions.middleware.SessionMiddleware"],
    ROOT_URLCONF=__name__,
    SECRET_KEY="for tests",
    LOGGING_CONFIG=None,
)


def lock_session(handler: Handler) -> Handler:
    def locked(request: HttpRequest) -> HttpResponse:
        if not HAS_LOCKS or request.path != "/add":
            return handler(request)
        with caches["default"].lock(f"lock:{request.COOKIES['sessionid']}", sleep=0.02):
            return handler(request)

    return locked


def check(_: HttpRequest) -> HttpResponse:
    cache = caches["pages"]
    pages = {f"page:{number}": number for number in range(5)}
    cache.set_many({**pages, "other": "kept"}, timeout=600)
    expect(cache.get_many(pages), pages, "get_many")
    expect(cache.incr("page:1", 41), 42, "incr")
    expect(cache.add("other", "again"), False, "add")
    if HAS_LOCKS:
        assert 0 < cache.ttl("page:1") <= 600
        expect(cache.delete_pattern("page:*", itersize=1000), len(pages), "delete_pattern")
        expect(cache.keys("*"), ["other"], "keys")
        with cache.lock("report", timeout=600) as lock:
            expect(cache.lock("report").acquire(blocking=False), False, "a second owner")
            lock.extend(600)
            assert cache.ttl("report") > 600
    cache.clear()
    expect(cache.get_many([*pages, "other"]), {}, "after clear")
    return HttpResponse("ok")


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


urlpatterns = [path("check", check), path("<action>", handle), path("<action>/<user>", handle)]
caches["default"].get("nothing")  # Loads redis-py before the first request is timed.
run("127.0.0.1", 0, get_wsgi_application(), threading=True, on_bind=print_url)
