"""redis-om: models in hashes and JSON, found by tags, numbers, words, places and vectors, and fields that expire."""

import os
import struct
import time

from redis import Redis
from redis_om import (
    Coordinates,
    EmbeddedJsonModel,
    Field,
    GeoFilter,
    HashModel,
    JsonModel,
    KNNExpression,
    Migrator,
    VectorFieldOptions,
)

client = Redis.from_url(os.environ["REDIS_URL"], decode_responses=True)
flat = VectorFieldOptions.flat(
    type=VectorFieldOptions.TYPE.FLOAT32, dimension=2, distance_metric=VectorFieldOptions.DISTANCE_METRIC.L2
)


class Customer(HashModel, index=True):
    name: str = Field(index=True)
    email: str = Field(index=True)
    age: int = Field(sortable=True)
    bio: str = Field(full_text_search=True)

    class Meta:
        database = client


class Login(HashModel, index=True):
    name: str = Field(index=True)
    code: str | None = Field(None, index=True, expire=600)

    class Meta:
        database = client


class Address(EmbeddedJsonModel, index=True):
    city: str = Field(index=True)

    class Meta:
        embedded = True
        database = client


class Shop(JsonModel, index=True):
    name: str
    goods: list[str] = Field(index=True)
    is_open: bool = Field(index=True)
    address: Address
    place: Coordinates = Field(index=True)
    taste: list[float] = Field(vector_options=flat)
    distance: float | None = Field(None, index=False)

    class Meta:
        database = client


def names(query):
    return sorted(model.name for model in query.all())


def customers():
    ada = Customer(name="Ada", email="ada@example.com", age=36, bio="Writes programs for engines").save()
    Customer(name="Alan", email="alan@example.org", age=41, bio="Runs marathons").save()
    Customer(name="Grace", email="grace@example.com", age=85, bio="Wrote a compiler for programming").save()
    assert Customer.find(Customer.email == "ada@example.com").first() == ada
    assert names(Customer.find(Customer.email.endswith(".com") & (Customer.age < 50))) == ["Ada"]
    assert names(Customer.find(~(Customer.name == "Ada") & (Customer.bio % "program"))) == ["Grace"]
    assert names(Customer.find((Customer.name == "Alan") | (Customer.age > 80))) == ["Alan", "Grace"]
    assert [customer.age for customer in Customer.find().sort_by("-age").page(1, 2)] == [41, 36]
    Customer.find(Customer.age > 40).delete()
    assert Customer.find().count() == 1


def logins():
    """redis-om sets the expiry of a field only if the server reports Redis 7.4 or later."""
    login = Login(name="Ada", code="secret").save()
    assert 0 < login.field_ttl("code") <= 600
    assert names(Login.find(Login.code == "secret")) == ["Ada"]
    login.expire_field("code", 1)
    deadline = time.monotonic() + 30
    while Login.find(Login.code == "secret").count() > 0:
        assert time.monotonic() < deadline
        time.sleep(0.1)
    assert Login.find(Login.name == "Ada").first().code is None


def shops():
    oslo = {"address": Address(city="Oslo"), "place": (59.9, 10.7)}
    Shop(name="Bakery", goods=["bread", "cake"], is_open=True, taste=[1, 0], **oslo).save()
    bergen = {"address": Address(city="Bergen"), "place": (60.4, 5.3)}
    Shop(name="Market", goods=["fish", "bread"], is_open=False, taste=[0, 1], **bergen).save()
    assert names(Shop.find(Shop.goods << ["bread"])) == ["Bakery", "Market"]
    assert names(Shop.find(Shop.address.city == "Bergen")) == ["Market"]
    assert names(Shop.find(Shop.is_open == True)) == ["Bakery"]  # noqa: E712
    assert names(Shop.find(Shop.place == GeoFilter(longitude=5, latitude=60, radius=99, unit="km"))) == ["Market"]
    nearest = KNNExpression(1, Shop.taste, Shop.distance, struct.pack("<2f", 0, 3))
    assert [(shop.name, shop.distance) for shop in Shop.find(knn=nearest).all()] == [("Market", 4)]


def main():
    Migrator(conn=client).run()
    customers()
    logins()
    shops()
