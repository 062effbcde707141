"""The app with all examples."""

from batch import batch
from cart import cart
from chat import chat
from documents import review
from services import app
from subscription import subscription
from window import crawl

__all__ = ["app", "batch", "cart", "chat", "crawl", "review", "subscription"]
