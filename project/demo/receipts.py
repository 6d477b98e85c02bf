"""Background tasks to try distcron with. Only the demo's settings load them."""

from datetime import timedelta

from django.tasks import task
from django.utils import timezone

ORDERS = 30


@task
def send_receipt(order_id: int, *, language: str = "en") -> str:
    """Pretend to email an order's receipt."""
    return f"Sent the receipt for order {order_id} in {language}"


@task
def ask_for_review(order_id: int) -> str:
    """Pretend to ask a customer for a review."""
    return f"Asked for a review of order {order_id}"


def place_orders() -> None:
    """Enqueue what a checkout view would: a receipt now, and a request for a review later."""
    for order_id in range(1, ORDERS + 1):
        send_receipt.enqueue(order_id, language="id" if order_id % 3 else "en")
        later = timezone.now() + timedelta(minutes=2 * order_id)
        ask_for_review.using(run_after=later).enqueue(order_id)
