"""The app with all four examples."""

from batch import batch
from cart import cart
from chat import chat
from services import app
from subscription import subscription

__all__ = ["app", "batch", "cart", "chat", "subscription"]
