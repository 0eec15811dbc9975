//! Recognises requests that a browser sends on behalf of another site.

use std::net::IpAddr;

use actix_web::http::header::{self, HeaderMap};
use actix_web::http::uri::Authority;

/// Whether a page of another origin caused the request. Browsers send `Sec-Fetch-Site` only over HTTPS and to localhost. Elsewhere they
/// send `Origin` with every request that could change something, or whose response the page could read.
pub fn is_cross_origin(headers: &HeaderMap) -> bool {
    if let Some(site) = headers.get("sec-fetch-site") {
        return site != "same-origin" && site != "none";
    }
    headers.get(header::ORIGIN).is_some_and(|origin| {
        let authority = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
        !authority.is_some_and(|(_, authority)| authority.eq_ignore_ascii_case(host(headers)))
    })
}

/// Whether the request names a host that another site cannot own: an IP address, localhost, or that of the announced address. Any other
/// name may have been pointed at this node to make it part of that site (DNS rebinding).
pub fn is_own_host(headers: &HeaderMap, announced: &str) -> bool {
    name_in(host(headers)).is_some_and(|name| {
        let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        is_address || name == "localhost" || Some(name) == name_in(announced)
    })
}

fn host(headers: &HeaderMap) -> &str {
    headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default()
}

fn name_in(authority: &str) -> Option<String> {
    Some(authority.parse::<Authority>().ok()?.host().trim_end_matches('.').to_ascii_lowercase())
}
