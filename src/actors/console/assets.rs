//! The files of the web console, embedded as they are. There is no build step.

use actix_web::HttpResponse;

pub struct Asset {
    pub path: &'static str,
    content: &'static str,
}

macro_rules! assets {
    ($($file:literal),+ $(,)?) => {
        &[
            Asset { path: "/", content: include_str!("ui/index.html") },
            $(Asset { path: concat!("/ui/", $file), content: include_str!(concat!("ui/", $file)) }),+
        ]
    };
}

pub const ALL: &[Asset] = assets![
    "icon.svg",
    "lib/api.js",
    "lib/bytes.js",
    "lib/dom.js",
    "lib/format.js",
    "lib/history.js",
    "lib/mesh.js",
    "lib/page.js",
    "lib/rates.js",
    "lib/resource.js",
    "main.js",
    "parts/actions.js",
    "parts/backup.js",
    "parts/chart.js",
    "parts/dialog.js",
    "parts/explanation.js",
    "parts/health.js",
    "parts/icons.js",
    "parts/period.js",
    "parts/theme.js",
    "parts/widgets.js",
    "styles/controls.css",
    "styles/layout.css",
    "styles/theme.css",
    "styles/views.css",
    "views/events.js",
    "views/groups.js",
    "views/hotspots.js",
    "views/incidents.js",
    "views/key-details.js",
    "views/key-labels.js",
    "views/key-value.js",
    "views/keys.js",
    "views/memory.js",
    "views/node.js",
    "views/overview.js",
    "views/range-styles.js",
    "views/ranges.js",
    "views/search.js",
    "views/usage.js",
];

impl Asset {
    pub fn response(&self) -> HttpResponse {
        let content_type = match self.path.rsplit_once('.') {
            Some((_, "js")) => "text/javascript; charset=utf-8",
            Some((_, "css")) => "text/css; charset=utf-8",
            Some((_, "svg")) => "image/svg+xml",
            _ => "text/html; charset=utf-8",
        };
        HttpResponse::Ok().content_type(content_type).body(self.content)
    }
}
