"""Django's cache framework, with its built-in Redis backend."""

import os

from django.conf import settings
from django.core.cache import cache

url = os.environ["REDIS_URL"]

# snippet: Django cache
CACHES = {"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": url}}
# end of snippet


def main():
    settings.configure(CACHES=CACHES)
    values = {f"user:{n}": {"id": n} for n in range(20)}
    cache.set_many(values)
    assert cache.get_many([*values, "absent"]) == values
    assert cache.add("visits", 1) and not cache.add("visits", 7)
    assert cache.incr("visits") == 2
    assert cache.touch("visits", 60)
    cache.delete_many(values)
    assert cache.get_many([*values, "visits"]) == {"visits": 2}
    cache.clear()
    assert cache.get("visits") is None
