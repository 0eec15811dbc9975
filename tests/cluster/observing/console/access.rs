//! Who may use the API: users and their rules, protected mode, and requests from other sites.

use serde_json::json;

use super::{Http, PATIENCE, plan, run, start};
use crate::client::Reply;
use crate::mesh::Mesh;

#[test]
fn requests_from_other_sites_neither_read_nor_change_anything() {
    let mut mesh = Mesh::without_nodes(plan(1));
    mesh.add_with(0, &[("KEYVAL__CONSOLE__ANNOUNCE", "keyval.test:8234")]);
    mesh.until_well(0, 1, PATIENCE);
    run(&mesh, &["SET k v"]);
    let (http, key) = (Http::of(&mesh, 0), json!({ "key": "k" }));
    let foreign = [
        ("Origin: http://other.test", "other sites"),
        ("Origin: http://localhost:1", "other sites"),
        ("Origin: null", "other sites"),
        ("Sec-Fetch-Site: cross-site", "other sites"),
        ("Sec-Fetch-Site: same-site", "other sites"),
        ("Host: other.test\r\nOrigin: http://other.test", "console.announce"),
        ("Host: localhost.other.test", "console.announce"),
        ("Host: 127.0.0.1.other.test", "console.announce"),
    ];
    for (headers, reason) in foreign {
        let http = http.with(headers);
        for path in ["/api/value?key=k", "/%61pi/value?key=k", "/api/status"] {
            http.get(path).assert_error(403, reason);
        }
        http.post("/api/key/delete", &key).assert_error(403, reason);
        let health = http.get("/health");
        assert!(health.status == 200 && !health.head.contains("access-control"), "{health:?}");
    }
    let form = http.with("Content-Type: text/plain").send("POST", "/api/key/delete", &key.to_string());
    form.assert_error(415, "application/json");
    for own in ["localhost:9", "[::1]:9", "127.0.0.1", "KEYVAL.test:9"] {
        let http = http.with(&format!("Host: {own}\r\nOrigin: http://{own}"));
        assert_eq!(http.get("/api/value?key=k").json()["rows"][0]["cells"][0]["text"], "v");
    }
}

#[test]
fn a_user_has_its_own_permissions_and_only_an_admin_changes_anything() {
    let mesh = start(plan(1));
    let users = [
        "ACL SETUSER monitor on >p",
        "ACL SETUSER shop on >p ~shop:* +@all -@admin -memory db=0",
        "ACL SETUSER operator on >p ~shop:* +@all",
        "ACL SETUSER default >root",
    ];
    run(&mesh, &[&["SET shop:1 a", "SET secret b", "SELECT 1", "SET shop:1 c"], &users[..]].concat());
    let anonymous = Http::of(&mesh, 0).with("Host: any-name.test");
    let [wrong, monitor, shop, operator] =
        ["shop:x", "monitor:p", "shop:p", "operator:p"].map(|it| anonymous.logged_in(it));
    assert_eq!([anonymous.get("/api/status").status, wrong.get("/api/status").status], [401, 401]);
    for path in ["/api/status", "/api/events", "/api/incidents", "/api/keys", "/api/value?key=shop:1"] {
        monitor.get(path).assert_error(403, "NOPERM");
    }

    let listed = json!([{ "text": "shop:1", "hex": "73686f703a31", "type": "string", "ttl_ms": null, "bytes": null }]);
    assert_eq!(shop.get("/api/keys").json()["keys"], listed);
    for path in ["/api/key?key=secret", "/api/value?key=secret", "/api/value?db=1&key=shop:1"] {
        shop.get(path).assert_error(403, "NOPERM");
    }
    let weight = json!({ "action": "weight", "node": "node-1", "weight": 5 });
    let changes = [
        ("/api/actions/preview", weight.clone()),
        ("/api/actions/apply", weight),
        ("/api/key/ttl", json!({ "key": "shop:1", "ttl_ms": 900_000 })),
        ("/api/key/delete", json!({ "key": "shop:1" })),
    ];
    for (path, body) in &changes {
        shop.post(path, body).assert_error(403, "+@admin");
        assert_eq!(operator.post(path, body).status, 200, "{path}");
    }
    operator.post("/api/key/delete", &json!({ "key": "secret" })).assert_error(403, "NOPERM");
    let mut client = mesh.client(0);
    client.ask(&["AUTH", "root"]).expect("a reply");
    let remaining = client.ask(&["KEYS", "*"]).expect("a reply");
    assert_eq!(remaining, Reply::Array(vec![Reply::Bulk("secret".into())]));
}

#[test]
fn without_the_api_only_health_and_metrics_are_served() {
    let mesh = start(plan(1).with("KEYVAL__CONSOLE__API", "false"));
    let http = Http::of(&mesh, 0);
    assert_eq!(["/health", "/metrics"].map(|path| http.get(path).status), [200; 2]);
    for response in [http.get("/"), http.get("/api/keys"), http.post("/api/key/delete", &json!({ "key": "k" }))] {
        response.assert_error(404, "console.api");
    }
}
