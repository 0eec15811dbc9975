"""Clients that write through the Service, and record what happens to them."""

import re
import threading
import time
from collections import Counter
from collections.abc import Callable

from resp import Connection, ReplyError

CLIENTS = 4
PAUSE_SECONDS = 0.04

# Every second client opens a new connection after this many writes, as short-lived programs do.
WRITES_PER_CONNECTION = 3


class Load:
    """Writes keys whose values are their names, for the duration of a `with` block."""

    def __init__(self, prefix: str, connect: Callable[[], Connection]) -> None:
        self.prefix = prefix
        self.connect = connect
        self.acknowledged: list[str] = []
        # Error replies, timeouts, and new connections that have failed.
        self.errors: Counter[str] = Counter()
        # A pod that exits has to close its connections. Their clients reconnect, and go on with the next key.
        self.closed_connections = 0
        self.longest_write_seconds = 0.0
        self.lock = threading.Lock()
        self.ended = threading.Event()
        self.threads = [threading.Thread(target=self.run_client, args=(client,)) for client in range(CLIENTS)]

    def __enter__(self) -> "Load":
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.ended.set()
        for thread in self.threads:
            thread.join()

    def run_client(self, client: int) -> None:
        connection = None
        number = 0
        while not self.ended.wait(PAUSE_SECONDS):
            number += 1
            try:
                connection = connection or self.connect()
            except (OSError, ReplyError) as error:
                self.record_error("connect", error)
                continue
            is_open = self.write(connection, f"{self.prefix}:{client}:{number}")
            if not is_open or (client % 2 == 1 and number % WRITES_PER_CONNECTION == 0):
                connection.close()
                connection = None
        if connection:
            connection.close()

    def write(self, connection: Connection, key: str) -> bool:
        """Returns whether the connection is still usable."""
        began = time.monotonic()
        try:
            connection.call("SET", key, key)
        except ConnectionError:
            with self.lock:
                self.closed_connections += 1
            return False
        except (OSError, ReplyError) as error:
            self.record_error("write", error)
            return isinstance(error, ReplyError)
        with self.lock:
            self.acknowledged.append(key)
            self.longest_write_seconds = max(self.longest_write_seconds, time.monotonic() - began)
        return True

    def record_error(self, action: str, error: Exception) -> None:
        kind = f"{action}: {re.sub(r'[0-9]+', 'N', str(error))}"
        with self.lock:
            if kind not in self.errors:
                print(f"  {time.strftime('%T')} {action}: {error}")
            self.errors[kind] += 1
