//! Posts JSON to an operator's URL.

use std::error::Error;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use actix_web::http::header::HttpDate;
use reqwest::StatusCode;
use reqwest::header::{CONTENT_TYPE, RETRY_AFTER};
use reqwest::redirect::Policy;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Why a post failed. The text does not include the URL, which may hold a token.
#[derive(Debug, thiserror::Error)]
pub enum PostError {
    #[error("{0}")]
    NoReply(String),
    #[error("it replied {status}")]
    Refused { status: StatusCode, retry_after: Option<String> },
}

impl PostError {
    /// Whether the same request would be refused again.
    pub fn is_permanent(&self) -> bool {
        let Self::Refused { status, retry_after } = self else { return false };
        let is_passing = matches!(status.as_u16(), 408 | 425 | 429 | 500..);
        !is_passing && retry_after.is_none()
    }

    /// The pause that the receiver has asked for, in seconds or until a date.
    pub fn retry_after(&self, now_ms: u64) -> Option<Duration> {
        let Self::Refused { retry_after: Some(text), .. } = self else { return None };
        if let Ok(seconds) = text.parse() {
            return Some(Duration::from_secs(seconds));
        }
        let date = SystemTime::from(text.parse::<HttpDate>().ok()?);
        date.duration_since(UNIX_EPOCH + Duration::from_millis(now_ms)).ok()
    }
}

/// Sends one request.
///
/// # Errors
/// Unless the reply has a status of success.
pub async fn post(url: &str, body: &serde_json::Value) -> Result<(), PostError> {
    // The HTTP client uses the process-wide TLS provider, which may already be installed.
    #[expect(
        deprecated,
        reason = "the other one takes minutes to build: docs/internals/decisions/0002-dependencies.md"
    )]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let describe = |error: reqwest::Error| {
        let error = error.without_url();
        let causes = std::iter::successors(Some(&error as &dyn Error), |error| (*error).source());
        PostError::NoReply(causes.map(ToString::to_string).collect::<Vec<_>>().join(": "))
    };
    let mut builder = reqwest::Client::builder().timeout(TIMEOUT).redirect(Policy::none());
    if url.get(..5).is_some_and(|scheme| scheme.eq_ignore_ascii_case("http:")) {
        // A host without CA certificates can still use plain HTTP.
        builder = builder.tls_certs_only([]);
    }
    let request = builder.build().map_err(describe)?.post(url).header(CONTENT_TYPE, "application/json");
    let response = request.body(body.to_string()).send().await.map_err(describe)?;
    let status = response.status();
    if status.is_success() {
        return Ok(());
    }
    let retry_after = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok());
    Err(PostError::Refused { status, retry_after: retry_after.map(str::to_owned) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_a_number_of_seconds_or_a_date() {
        let pause = |text: &str| {
            let error = PostError::Refused { status: StatusCode::TOO_MANY_REQUESTS, retry_after: Some(text.into()) };
            error.retry_after(20_000).map(|pause| pause.as_secs())
        };
        assert_eq!(pause("7"), Some(7));
        assert_eq!(pause("Thu, 01 Jan 1970 00:01:00 GMT"), Some(40));
        for unusable in ["Thu, 01 Jan 1970 00:00:10 GMT", "-1", "soon", ""] {
            assert_eq!(pause(unusable), None, "{unusable}");
        }
    }
}
