"""langchain-redis: the vector store on hashes and JSON, the semantic cache and the chat history."""

import os

from langchain_core.embeddings import Embeddings
from langchain_core.outputs import Generation
from langchain_redis import RedisChatMessageHistory, RedisConfig, RedisSemanticCache, RedisVectorStore
from redisvl.query.filter import Num, Tag
from search_embeddings import embed

url = os.environ["REDIS_URL"]


class MiniLM(Embeddings):
    def embed_documents(self, texts):
        return [embed(text) for text in texts]

    def embed_query(self, text):
        return embed(text)


def vector_store(storage):
    schema = [{"name": "topic", "type": "tag"}, {"name": "year", "type": "numeric"}]
    config = RedisConfig(index_name=f"notes_{storage}", redis_url=url, storage_type=storage, metadata_schema=schema)
    store = RedisVectorStore(MiniLM(), config=config)
    texts = ["The rocket reached orbit", "Astronauts walked on the moon", "Knead the dough and let it rise"]
    metadata = [{"topic": "space", "year": 1957}, {"topic": "space", "year": 1969}, {"topic": "food", "year": 2020}]
    store.add_texts(texts, metadata, keys=["rocket", "moon", "dough"])

    def found(query, **options):
        return [document.page_content for document in store.similarity_search(query, **options)]

    assert found("baking bread", k=1) == [texts[2]]
    assert found("baking bread", filter=(Tag("topic") == "space") & (Num("year") > 1960)) == [texts[1]]
    [(document, distance)] = store.similarity_search_with_score(texts[0], k=1)
    assert document.metadata["topic"] == "space" and distance < 1e-5
    assert len(store.max_marginal_relevance_search("spaceflight", k=2, fetch_k=3)) == 2
    assert store.as_retriever(search_kwargs={"k": 1}).invoke("lunar landing")[0].page_content == texts[1]
    store.delete(["dough"])
    assert sorted(found("baking bread")) == sorted(texts[:2])


def semantic_cache():
    cache = RedisSemanticCache(MiniLM(), redis_url=url, distance_threshold=0.2)
    cache.update("What is the capital of Norway?", "model", [Generation(text="Oslo")])
    assert cache.lookup("Which city is Norway's capital?", "model")[0].text == "Oslo"
    cache.clear()
    assert cache.lookup("What is the capital of Norway?", "model") is None


def chat_history():
    # The history reads FT.INFO only in the shape of RESP2, and redis-py 8 asks for RESP3 by default.
    history = RedisChatMessageHistory("user-1", redis_url=url, protocol=2)
    history.add_user_message("Where are my parcels?")
    history.add_ai_message("They arrive on Monday.")
    RedisChatMessageHistory("user-2", redis_url=url, protocol=2).add_user_message("Another parcel")
    assert [message.type for message in history.messages] == ["human", "ai"]
    assert [message["content"] for message in history.search_messages("parcel")] == ["Where are my parcels?"]
    history.clear()
    assert history.messages == []


def main():
    vector_store("hash")
    vector_store("json")
    semantic_cache()
    chat_history()
