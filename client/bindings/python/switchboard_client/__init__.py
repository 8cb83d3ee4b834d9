"""A Switchboard client that encrypts messages end to end and keeps them in a local database."""

from ._generated import (
    Conversation,
    Event,
    Message,
    MessageState,
    MessengerError,
    Page,
    create_database_key,
)
from ._messenger import Messenger

__all__ = [
    "Conversation",
    "Event",
    "Message",
    "MessageState",
    "Messenger",
    "MessengerError",
    "Page",
    "create_database_key",
]
