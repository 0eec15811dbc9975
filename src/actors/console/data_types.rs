//! The script that tells the web console about the data types. It is generated from their descriptors.

use actix_web::HttpResponse;
use keyval_engine::values::Kind;

pub const PATH: &str = "/ui/lib/data-types.js";

pub async fn respond() -> HttpResponse {
    let views = Kind::LISTED.map(|kind| (kind.name(), kind.descriptor().view));
    let json = serde_json::to_string(&views[..]).expect("plain data always has an encoding");
    let script = format!("export const TYPES = Object.fromEntries({json});\n");
    HttpResponse::Ok().content_type("text/javascript; charset=utf-8").body(script)
}
