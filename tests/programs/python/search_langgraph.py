"""LangGraph's checkpointers and store: a graph that pauses and resumes, and memories found by meaning."""

import asyncio
import operator
import os
from typing import Annotated, TypedDict

from langgraph.checkpoint.redis import RedisSaver
from langgraph.checkpoint.redis.aio import AsyncRedisSaver
from langgraph.checkpoint.redis.shallow import ShallowRedisSaver
from langgraph.graph import START, StateGraph
from langgraph.store.redis import RedisStore
from langgraph.store.redis.aio import AsyncRedisStore
from langgraph.types import Command, interrupt
from search_embeddings import DIMENSIONS, embed

url = os.environ["REDIS_URL"]


class Order(TypedDict):
    steps: Annotated[list[str], operator.add]


def order_graph(checkpointer):
    graph = StateGraph(Order)
    graph.add_node("pack", lambda _: {"steps": ["packed"]})
    graph.add_node("approve", lambda _: {"steps": [interrupt("ship it?")]})
    graph.add_edge(START, "pack")
    graph.add_edge("pack", "approve")
    return graph.compile(checkpointer=checkpointer)


def thread(name):
    return {"configurable": {"thread_id": name}}


def checkpoints(saver_type, name):
    with saver_type.from_conn_string(url, ttl={"default_ttl": 60}) as saver:
        saver.setup()
        assert "__interrupt__" in order_graph(saver).invoke({"steps": ["ordered"]}, thread(name))
    with saver_type.from_conn_string(url) as saver:
        saver.setup()
        graph = order_graph(saver)
        assert graph.get_state(thread(name)).next == ("approve",)
        assert graph.invoke(Command(resume="shipped"), thread(name)) == {"steps": ["ordered", "packed", "shipped"]}
        if saver_type is RedisSaver:
            history = list(graph.get_state_history(thread(name)))
            assert [state.metadata["step"] for state in history] == [2, 1, 0, -1]
            assert len(list(saver.list(thread(name), filter={"source": "input"}))) == 1
            assert saver.get_tuple(history[2].config).metadata["step"] == 0
        saver.delete_thread(name)
        assert list(saver.list(thread(name))) == []


def memories():
    index = {"dims": DIMENSIONS, "embed": lambda texts: [embed(text) for text in texts], "fields": ["text"]}
    with RedisStore.from_conn_string(url, index=index) as store:
        store.setup()
        ada = ("users", "ada-1", "memories")
        store.put(ada, "food", {"text": "I love spaghetti", "kind": "taste"})
        store.put(ada, "job", {"text": "I repair bicycles", "kind": "fact"})
        store.put(("users", "bob", "memories"), "food", {"text": "Pizza is my favourite dinner", "kind": "taste"})
        assert store.get(ada, "food").value["text"] == "I love spaghetti"
        assert [item.key for item in store.search(ada, query="What should I cook?")] == ["food", "job"]
        assert len(store.search(("users",), filter={"kind": "taste"})) == 2
        assert store.list_namespaces(prefix=("users",), max_depth=2) == [("users", "ada-1"), ("users", "bob")]
        assert len(store.list_namespaces(suffix=("memories",))) == 2
        store.put(ada, "food", {"text": "I love soup"})
        assert store.get(ada, "food").value == {"text": "I love soup"}
        store.delete(ada, "food")
        assert store.get(ada, "food") is None


async def asynchronous():
    async with AsyncRedisSaver.from_conn_string(url) as saver:
        await saver.asetup()
        graph = order_graph(saver)
        await graph.ainvoke({"steps": []}, thread("async"))
        assert await graph.ainvoke(Command(resume="shipped"), thread("async")) == {"steps": ["packed", "shipped"]}
        assert len([state async for state in graph.aget_state_history(thread("async"))]) == 4
    async with AsyncRedisStore.from_conn_string(url) as store:
        await store.setup()
        await store.aput(("settings",), "theme", {"dark": True})
        assert (await store.aget(("settings",), "theme")).value == {"dark": True}


def main():
    checkpoints(RedisSaver, "order-1")
    checkpoints(ShallowRedisSaver, "order-2")
    memories()
    asyncio.run(asynchronous())
