//! The API's errors: an HTTP status, and a JSON body with a code and a message.

use std::fmt::Display;

use actix_web::error::JsonPayloadError;
use actix_web::http::StatusCode;
use actix_web::{HttpResponse, ResponseError};
use keyval_messages::client::Reply;
use serde_json::json;

pub type ApiResult<T> = Result<T, ApiError>;

#[derive(Debug, thiserror::Error)]
#[error("{code} {message}")]
pub struct ApiError {
    status: StatusCode,
    code: String,
    message: String,
}

impl ApiError {
    fn new(status: StatusCode, code: &str, message: impl Display) -> Self {
        Self { status, code: code.into(), message: message.to_string() }
    }

    pub fn invalid(message: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "ERR", message)
    }

    pub fn denied(message: impl Display) -> Self {
        Self::new(StatusCode::FORBIDDEN, "DENIED", message)
    }

    pub fn not_found(message: impl Display) -> Self {
        Self::new(StatusCode::NOT_FOUND, "NOTFOUND", message)
    }

    pub fn too_large(message: impl Display) -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "TOOLARGE", message)
    }

    /// Converts the text of a RESP error reply. Its first word becomes the error code, and selects the HTTP status.
    pub fn from_text(text: &str) -> Self {
        let (code, message) = text.split_once(' ').unwrap_or((text, ""));
        // As in Redis, the errors of the search commands begin with no code.
        if !code.bytes().all(|byte| byte.is_ascii_uppercase()) {
            return Self::invalid(text);
        }
        let status = match code {
            "ERR" if message.starts_with("max number of clients") => StatusCode::SERVICE_UNAVAILABLE,
            "ERR" => StatusCode::BAD_REQUEST,
            "NOPERM" | "NOAUTH" | "WRONGPASS" | "DENIED" => StatusCode::FORBIDDEN,
            "REFUSED" | "WRONGTYPE" => StatusCode::CONFLICT,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, code, message)
    }

    /// Whether the same request may succeed later.
    pub fn is_temporary(&self) -> bool {
        self.status.is_server_error()
    }
}

/// Converts a reply that a handler cannot use: an error reply, or a reply of an unexpected type.
impl From<Reply> for ApiError {
    fn from(reply: Reply) -> Self {
        match reply {
            Reply::Error(text) => Self::from_text(&text),
            _ => Self::new(StatusCode::BAD_GATEWAY, "ERR", "a command returned a reply of an unexpected form"),
        }
    }
}

impl From<JsonPayloadError> for ApiError {
    fn from(error: JsonPayloadError) -> Self {
        match error {
            JsonPayloadError::ContentType => {
                Self::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "ERR", "send Content-Type: application/json")
            }
            _ if error.status_code() == StatusCode::PAYLOAD_TOO_LARGE => Self::too_large(error),
            _ => Self::invalid(error),
        }
    }
}

impl ResponseError for ApiError {
    fn status_code(&self) -> StatusCode {
        self.status
    }

    fn error_response(&self) -> HttpResponse {
        HttpResponse::build(self.status).json(json!({ "code": self.code, "error": self.message }))
    }
}
