"""A Switchboard client that encrypts messages end to end and keeps them in a local database."""

from ._generated import (
    AccessList,
    AccessPolicy,
    Conversation,
    Event,
    HistoryPage,
    Message,
    MessageDetails,
    MessageState,
    MessengerError,
    ReportSummary,
    create_database_key,
)
from ._messenger import Messenger

__all__ = [
    "AccessList",
    "AccessPolicy",
    "Conversation",
    "Event",
    "HistoryPage",
    "Message",
    "MessageDetails",
    "MessageState",
    "Messenger",
    "MessengerError",
    "ReportSummary",
    "create_database_key",
]
