"""RedisVL's index, semantic cache, message history and router."""

import math
import os

import numpy
from redis import Redis
from redisvl.extensions.cache.llm import SemanticCache
from redisvl.extensions.message_history import SemanticMessageHistory
from redisvl.extensions.router import Route, SemanticRouter
from redisvl.index import SearchIndex
from redisvl.query import (
    AggregateHybridQuery,
    CountQuery,
    FilterQuery,
    HybridQuery,
    TextQuery,
    VectorQuery,
    VectorRangeQuery,
)
from redisvl.query.filter import Geo, GeoRadius, Num, Tag, Text
from redisvl.utils.vectorize import CustomVectorizer
from search_embeddings import DIMENSIONS, embed

url = os.environ["REDIS_URL"]

PRODUCTS = [
    {"name": "tent", "text": "A light shelter for camping trips", "kind": "outdoor", "price": 120, "shop": "10.7,59.9"},
    {
        "name": "boots",
        "text": "Sturdy shoes for hiking up mountains",
        "kind": "outdoor",
        "price": 90,
        "shop": "5.3,60.4",
    },
    {"name": "kettle", "text": "Boils water for tea in a minute", "kind": "kitchen", "price": 30, "shop": "10.8,59.9"},
]


def fusions(index, walking):
    """The words find only the kettle, which is the farthest by its vector."""
    distances = index.query(VectorQuery(walking, "vector", ["name"]))
    similarities = {row["name"]: 1 - float(row["vector_distance"]) / 2 for row in distances}
    assert list(similarities) == ["boots", "tent", "kettle"]

    def fused(**options):
        options |= {"return_fields": ["name"], "stopwords": None, "yield_combined_score_as": "combined"}
        query = HybridQuery("boiling tea", "text", walking, "vector", yield_text_score_as="words", **options)
        return index.query(query)

    by_rank = fused(combination_method="RRF", rrf_constant=1)
    assert {row["name"] for row in by_rank} == set(similarities)
    for row in by_rank:
        # The text query is optional, so the two others follow the kettle in the order of their keys.
        ranks = [order.index(row["name"]) + 1 for order in (["kettle", "boots", "tent"], list(similarities))]
        assert math.isclose(float(row["combined"]), sum(1 / (1 + rank) for rank in ranks), rel_tol=1e-5), by_rank

    weighted = fused(combination_method="LINEAR", linear_alpha=0.6)
    assert [row["name"] for row in weighted] == ["kettle", "boots", "tent"]
    for row in weighted:
        expected = 0.6 * float(row["words"]) + 0.4 * similarities[row["name"]]
        assert math.isclose(float(row["combined"]), expected, rel_tol=1e-5), weighted


def products(storage, algorithm, protocol):
    vector = {"dims": DIMENSIONS, "algorithm": algorithm, "distance_metric": "cosine"}
    schema = {
        "index": {"name": "products", "prefix": "product", "storage_type": storage},
        "fields": [
            {"name": "name", "type": "tag"},
            {"name": "kind", "type": "tag"},
            {"name": "text", "type": "text"},
            {"name": "price", "type": "numeric", "attrs": {"sortable": True}},
            {"name": "shop", "type": "geo"},
            {"name": "vector", "type": "vector", "attrs": vector},
        ],
    }
    client = Redis.from_url(url, protocol=protocol)
    index = SearchIndex.from_dict(schema, redis_client=client)
    index.create()
    encode = list if storage == "json" else lambda vector: numpy.array(vector, dtype="float32").tobytes()
    index.load([{**product, "vector": encode(embed(product["text"]))} for product in PRODUCTS], id_field="name")
    assert index.info()["num_docs"] == 3
    assert SearchIndex.from_existing("products", redis_client=client).schema.field_names == index.schema.field_names

    def names(query):
        return [row["name"] for row in index.query(query)]

    walking = embed("footwear for a walk in the hills")
    assert names(VectorQuery(walking, "vector", ["name"], num_results=2)) == ["boots", "tent"]
    assert names(VectorQuery(walking, "vector", ["name"], filter_expression=Num("price") < 50)) == ["kettle"]
    assert names(VectorRangeQuery(walking, "vector", ["name"], distance_threshold=0.55)) == ["boots"]
    assert names(TextQuery("boiling tea", "text", return_fields=["name"], stopwords=None)) == ["kettle"]
    hybrid = AggregateHybridQuery("shoes", "text", walking, "vector", return_fields=["name"], stopwords=None)
    assert names(hybrid)[0] == "boots"
    fusions(index, walking)
    oslo = Geo("shop") == GeoRadius(10.75, 59.9, 20, "km")
    assert names(FilterQuery(oslo, ["name"], sort_by="price")) == ["kettle", "tent"]
    assert index.query(CountQuery((Tag("kind") != "kitchen") & (Text("text") % "camp*"))) == 1
    index.delete(drop=True)
    assert not index.exists()
    assert client.keys("product:*") == []


def cache(vectorizer):
    answers = SemanticCache("answers", redis_url=url, vectorizer=vectorizer, distance_threshold=0.2, ttl=60)
    answers.store("What is the capital of Norway?", "Oslo")
    # A second cache compares the schema that the server reports with its own.
    answers = SemanticCache("answers", redis_url=url, vectorizer=vectorizer, distance_threshold=0.2)
    assert [hit["response"] for hit in answers.check("Which city is Norway's capital?")] == ["Oslo"]
    assert answers.check("How do I bake bread?") == []
    answers.delete()


def history(vectorizer):
    chat = SemanticMessageHistory("chat", redis_url=url, vectorizer=vectorizer, distance_threshold=0.5)
    for text in ("My dog is called Rex", "The train leaves at noon", "It will rain tomorrow"):
        chat.add_message({"role": "user", "content": text})
    assert chat.get_recent(top_k=1, as_text=True) == ["It will rain tomorrow"]
    assert chat.get_relevant("What is my dog's name?", as_text=True) == ["My dog is called Rex"]
    chat.delete()


def router(vectorizer):
    routes = [
        Route(name="billing", references=["I was charged twice", "Send me an invoice"], distance_threshold=0.6),
        Route(name="login", references=["I forgot my password", "I cannot sign in"], distance_threshold=0.6),
    ]
    desk = SemanticRouter(name="desk", routes=routes, vectorizer=vectorizer, redis_url=url)
    assert desk("How do I reset my password?").name == "login"
    assert desk("Penguins live in Antarctica").name is None
    desk.delete()


def main():
    products("hash", "flat", 2)
    products("json", "hnsw", None)
    products("hash", "svs-vamana", None)
    for check in (cache, history, router):
        check(CustomVectorizer(embed))
