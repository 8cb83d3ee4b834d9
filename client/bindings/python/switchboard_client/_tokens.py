"""Lets the threads of the library call the token function of the application."""

import asyncio
import functools
import inspect
import threading
from collections.abc import Awaitable, Callable

from . import _generated

TokenFunction = Callable[[], str | Awaitable[str]]


@functools.cache
def _start_callback_loop() -> None:
    # UniFFI runs all callbacks on one loop, but an application can have several, and close them.
    loop = asyncio.new_event_loop()
    # UniFFI schedules work on it from other threads, which the debug mode refuses.
    loop.set_debug(False)
    threading.Thread(target=loop.run_forever, name="switchboard-tokens", daemon=True).start()
    _generated.uniffi_set_default_event_loop(loop)


class FunctionTokenProvider(_generated.TokenProvider):
    """Calls a function on the event loop that has opened the messenger."""

    def __init__(self, function: TokenFunction) -> None:
        if not callable(function):
            raise TypeError("`token` is not a function: pass one that returns the login token")
        self._function = function
        self._loop = asyncio.get_running_loop()
        _start_callback_loop()

    async def token(self) -> str:
        try:
            call = asyncio.run_coroutine_threadsafe(self._call_function(), self._loop)
            return await asyncio.wrap_future(call)
        except Exception as error:
            raise _generated.TokenCallbackError.Unavailable(repr(error)) from error

    async def _call_function(self) -> str:
        token = self._function()
        if inspect.isawaitable(token):
            token = await token
        if not isinstance(token, str):
            raise TypeError(f"the login token has the type {type(token).__name__}: return a str")
        return token
