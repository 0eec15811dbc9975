//! The console's paths, and the headers of every response.

use actix_web::http::{Method, header};
use actix_web::middleware::DefaultHeaders;
use actix_web::web::{self, Data, ServiceConfig};
use actix_web::{FromRequest, Handler, HttpResponse, Resource, Responder};

use super::api::{self, Backend};
use super::{assets, data_types, health, metrics};

/// The page may load only its own files, may not be framed, and cannot turn text into markup.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

pub fn configure(config: &mut ServiceConfig, has_api: bool) {
    // HAProxy checks with OPTIONS by default. The response has no CORS headers, so a browser's preflight request still fails.
    let health_check = readable("/health", health::respond).route(web::method(Method::OPTIONS).to(health::respond));
    config.service(health_check).service(readable("/metrics", respond_with_metrics));
    if !has_api {
        config.default_service(web::to(|| not_found("console.api is false, so there are only /health and /metrics")));
        return;
    }
    config.service(web::scope("/api").configure(api::configure));
    config.service(readable(data_types::PATH, data_types::respond));
    for asset in assets::ALL {
        config.service(readable(asset.path, || async { asset.response() }));
    }
    config.default_service(web::to(|| not_found("try /, /health or /metrics")));
}

pub fn security_headers() -> DefaultHeaders {
    DefaultHeaders::new()
        .add((header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY))
        .add((header::CROSS_ORIGIN_RESOURCE_POLICY, "same-origin"))
        .add((header::X_CONTENT_TYPE_OPTIONS, "nosniff"))
        .add((header::X_FRAME_OPTIONS, "DENY"))
        .add((header::REFERRER_POLICY, "same-origin"))
        .add((header::CACHE_CONTROL, "no-store"))
}

/// A resource that answers GET and HEAD.
pub fn readable<Args: FromRequest + 'static>(
    path: &str,
    handler: impl Handler<Args, Output: Responder + 'static>,
) -> Resource {
    web::resource(path).get(handler.clone()).head(handler)
}

async fn respond_with_metrics(backend: Data<Backend>) -> HttpResponse {
    HttpResponse::Ok().content_type("text/plain; version=0.0.4").body(metrics::render(&backend.node))
}

async fn not_found(hint: &str) -> HttpResponse {
    HttpResponse::NotFound().content_type("text/plain").body(format!("not found; {hint}\n"))
}
