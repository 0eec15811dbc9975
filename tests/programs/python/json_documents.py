"""redis-py's json(): the calls that its documentation shows, in both protocols."""

import os

from redis import Redis, ResponseError
from redis.commands.json.path import Path

url = os.environ["REDIS_URL"]


def scalars(json):
    assert json.set("bike", "$", "Hyperion")
    assert json.get("bike", "$") == ["Hyperion"]
    assert json.strlen("bike", "$") == [8]
    assert json.strappend("bike", " (Enduro)", "$") == [17]
    assert json.set("crashes", Path.root_path(), 0)
    assert json.numincrby("crashes", "$", 1) == [1]
    assert json.numincrby("crashes", "$", 1.5) == [2.5]
    assert json.set("crashes", "$", 1, nx=True) is None
    assert json.get("missing") is None


def arrays(json):
    assert json.set("riders", "$", [])
    assert json.arrappend("riders", "$", "Norem") == [1]
    assert json.arrinsert("riders", "$", 1, "Prickett", "Royce", "Castilla") == [4]
    assert json.arrindex("riders", "$", "Royce") == [2]
    assert json.arrtrim("riders", "$", 1, 1) == [1]
    assert json.arrlen("riders") == 1
    assert json.arrpop("riders") == "Prickett"
    assert json.arrpop("riders") is None


def objects(json):
    bikes = [
        {"model": "Phoebe", "price": 1920, "new": True, "specs": {"material": "carbon"}},
        {"model": "Quaoar", "price": 3072, "new": False, "specs": {"material": "Aluminium"}},
    ]
    assert json.set("shop", "$", {"name": "Ergonom", "bikes": bikes})
    assert json.get("shop") == {"name": "Ergonom", "bikes": bikes}
    assert json.objlen("shop", "$") == [2]
    assert json.objkeys("shop") == ["name", "bikes"]
    assert json.get("shop", Path(".bikes[1].price")) == 3072
    assert json.get("shop", "$..model") == ["Phoebe", "Quaoar"]
    assert json.get("shop", "$.name", "$.bikes[:1].price") == {"$.name": ["Ergonom"], "$.bikes[:1].price": [1920]}
    assert json.get("shop", "$..[?(@.specs.material =~ '(?i)al')].model") == ["Quaoar"]
    assert json.set("shop", "$.bikes[?(@.price < 2000)].price", 1500)
    assert json.toggle("shop", "$..new") == [0, 1]
    assert json.merge("shop", "$", {"name": None, "open": True})
    assert json.mset([("shop", "$.open", False), ("stall", "$", {"open": True})])
    assert json.mget(["shop", "stall", "missing"], "$.open") == [[False], [True], None]
    assert json.clear("shop", "$..specs") == 2
    assert json.delete("shop", "$.bikes[1]") == 1
    assert json.get("shop", "$.bikes") == [[{"model": "Phoebe", "price": 1500, "new": False, "specs": {}}]]
    assert json.debug("MEMORY", "shop") > 0
    try:
        json.get("shop", ".name")
    except ResponseError as error:
        assert "does not exist" in str(error)
    else:
        raise AssertionError("a missing legacy path is an error")


def main():
    for protocol in (None, 2, 3):
        client = Redis.from_url(url, decode_responses=True, protocol=protocol)
        client.delete("bike", "crashes", "riders", "shop", "stall")
        for check in (scalars, arrays, objects):
            check(client.json())
        assert client.json().type("bike", "$") == ([["string"]] if protocol == 3 else ["string"])
        pipeline = client.json().pipeline()
        assert pipeline.set("bike", "$", {"a": 1}).get("bike", "$.a").execute() == [True, [1]]
        assert "ReJSON" in [module["name"] for module in client.info("modules")["modules"]]
