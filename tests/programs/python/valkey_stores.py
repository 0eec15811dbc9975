"""The vector stores that are written for valkey-search: Haystack's, langchain-aws's and mem0's."""

import os
import tempfile
from urllib.parse import urlparse

import valkey

url = urlparse(os.environ["REDIS_URL"])
address = f"valkey://{url.hostname}:{url.port}"

VECTORS = {"rocket": [1.0, 0.1, 0.0], "moon": [0.8, 0.6, 0.0], "dough": [0.0, 0.1, 1.0]}
TOPICS = {"rocket": "space", "moon": "space", "dough": "food"}


def haystack_store() -> None:
    from haystack import Document
    from haystack_integrations.components.retrievers.valkey import ValkeyEmbeddingRetriever
    from haystack_integrations.document_stores.valkey import ValkeyDocumentStore

    store = ValkeyDocumentStore(
        [(url.hostname, url.port)],
        index_name="notes",
        embedding_dim=3,
        metadata_fields={"topic": str},
        request_timeout=10_000,
    )
    documents = [
        Document(id=name, content=name, embedding=vector, meta={"topic": TOPICS[name]})
        for name, vector in VECTORS.items()
    ]
    assert store.write_documents(documents) == 3
    assert store.count_documents() == 3

    def found(**options: object) -> list[str]:
        result = ValkeyEmbeddingRetriever(document_store=store).run(VECTORS["dough"], **options)
        return [document.content for document in result["documents"]]

    assert found(top_k=2) == ["dough", "moon"]
    space = {"operator": "AND", "conditions": [{"field": "meta.topic", "operator": "==", "value": "space"}]}
    assert found(filters=space) == ["moon", "rocket"]
    store.delete_documents(["moon"])
    assert [document.id for document in store.filter_documents(space)] == ["rocket"]
    store.delete_all_documents()
    store.close()


def langchain_store() -> None:
    from langchain_aws.vectorstores import ValkeyVectorStore
    from langchain_core.embeddings import Embeddings

    class Listed(Embeddings):
        def embed_documents(self, texts: list[str]) -> list[list[float]]:
            return [VECTORS[text] for text in texts]

        def embed_query(self, text: str) -> list[float]:
            return VECTORS[text]

    # The store does not catch GLIDE's error for a missing index, so it cannot create one on any server.
    schema = "topic TAG content_vector VECTOR HNSW 6 TYPE FLOAT32 DIM 3 DISTANCE_METRIC COSINE"
    valkey.from_url(address).execute_command("FT.CREATE", "texts", "PREFIX", 1, "doc:texts", "SCHEMA", *schema.split())
    store = ValkeyVectorStore(address, "texts", Listed(), request_timeout=10_000)
    store.add_texts(list(VECTORS), [{"topic": TOPICS[name]} for name in VECTORS])
    assert [document.page_content for document in store.similarity_search("rocket", k=2)] == ["rocket", "moon"]
    [document] = store.similarity_search("rocket", filter="@topic:{food}")
    assert document.page_content == "dough" and document.metadata["topic"] == "food"


def mem0_store() -> None:
    from mem0.vector_stores.valkey import ValkeyDB

    store = ValkeyDB(address, "memories", embedding_model_dims=3)
    payloads = [{"data": name, "user_id": TOPICS[name]} for name in VECTORS]
    store.insert(list(VECTORS.values()), payloads, list(VECTORS))
    assert [memory.id for memory in store.search("", VECTORS["moon"], top_k=2)] == ["moon", "rocket"]
    assert [memory.id for memory in store.search("", VECTORS["moon"], filters={"user_id": "food"})] == ["dough"]
    store.delete("moon")
    assert [memory.id for memory in store.list(filters={"user_id": "space"})[0]] == ["rocket"]
    store.reset()


def main() -> None:
    with tempfile.TemporaryDirectory() as folder:
        # The libraries read these when they are imported. By default they report their use to their makers.
        os.environ.update(HAYSTACK_TELEMETRY_ENABLED="False", MEM0_TELEMETRY="False", MEM0_DIR=folder)
        haystack_store()
        langchain_store()
        mem0_store()
