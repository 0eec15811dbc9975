//! Posts JSON to an operator's URL.

use std::error::Error;
use std::time::Duration;

use reqwest::header::CONTENT_TYPE;
use reqwest::redirect::Policy;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Sends one request.
///
/// # Errors
/// Unless the reply has a status of success. The text does not include the URL, which may hold a token.
pub async fn post(url: &str, body: &serde_json::Value) -> Result<(), String> {
    // The HTTP client uses the process-wide TLS provider, which may already be installed.
    #[expect(
        deprecated,
        reason = "the other one takes minutes to build: docs/internals/decisions/0002-dependencies.md"
    )]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let describe = |error: reqwest::Error| {
        let error = error.without_url();
        let causes = std::iter::successors(Some(&error as &dyn Error), |error| (*error).source());
        causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
    };
    let mut builder = reqwest::Client::builder().timeout(TIMEOUT).redirect(Policy::none());
    if url.get(..5).is_some_and(|scheme| scheme.eq_ignore_ascii_case("http:")) {
        // A host without CA certificates can still use plain HTTP.
        builder = builder.tls_certs_only([]);
    }
    let request = builder.build().map_err(describe)?.post(url).header(CONTENT_TYPE, "application/json");
    let status = request.body(body.to_string()).send().await.map_err(describe)?.status();
    if status.is_success() { Ok(()) } else { Err(format!("it replied {status}")) }
}
