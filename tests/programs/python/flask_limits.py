"""Flask-Limiter: each client address gets three requests, and then status 429."""

import os

from flask import Flask
from flask_limiter import Limiter
from flask_limiter.util import get_remote_address

url = os.environ["REDIS_URL"]
app = Flask(__name__)

# snippet: Flask-Limiter
limiter = Limiter(get_remote_address, app=app, storage_uri=url, default_limits=["3 per hour"])
# end of snippet


@app.get("/")
def index():
    return "hello"


def main():
    for address in ["192.0.2.1", "192.0.2.2"]:
        statuses = [app.test_client().get("/", environ_base={"REMOTE_ADDR": address}).status_code for _ in range(5)]
        assert statuses == [200, 200, 200, 429, 429], statuses
