"""Sends a shop's tasks to no worker, as a sample for `keyval-lab bench run compression`. Arguments: URL COUNT."""

import sys
from random import choice, choices, randrange
from uuid import uuid4

from celery import Celery

SYLLABLES = ["an", "ber", "chi", "do", "el", "fa", "gu", "han", "is", "jo", "ka", "li", "mor", "na", "ov", "ri", "son"]


def send_email():
    name = ".".join("".join(choices(SYLLABLES, k=randrange(2, 5))) for _ in range(2))
    return {
        "to": f"{name}@example.{choice(['com', 'org', 'net'])}",
        "template": choice(["welcome", "password-reset", "order-shipped", "invoice-due"]),
        "link": f"https://shop.example.com/account/confirm?token={uuid4().hex}",
    }


def charge_order():
    items = [{"sku": f"SKU-{randrange(100_000)}", "price_cents": randrange(99, 30_000)} for _ in range(randrange(1, 5))]
    return {"order_id": str(uuid4()), "currency": choice(["USD", "EUR", "GBP"]), "items": items}


def resize_image():
    return {"source": f"s3://shop-uploads/products/{uuid4()}.jpg", "width": randrange(600, 4000)}


def main():
    url, count = sys.argv[1:]
    app = Celery("shop", broker=url)
    for task in choices([send_email, charge_order, resize_image], k=int(count)):
        app.send_task(f"shop.tasks.{task.__name__}", args=[randrange(5_000_000)], kwargs=task())
