//! The web UI's static files. They are embedded in the binary and load no external resources.

/// The `Content-Security-Policy`: only resources from this origin, and no inline scripts or styles. Injected
/// markup therefore cannot run.
pub(super) const POLICY: &str = "default-src 'none'; connect-src 'self'; img-src 'self'; script-src 'self'; style-src 'self'; \
                                 base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                                 require-trusted-types-for 'script'";

/// Returns the content type and contents of the static file at `path`.
pub(super) fn file(path: &str) -> Option<(&'static str, &'static str)> {
    let script = "text/javascript; charset=utf-8";
    Some(match path {
        "/" => ("text/html; charset=utf-8", include_str!("web/index.html")),
        "/page.css" => ("text/css; charset=utf-8", include_str!("web/page.css")),
        "/page.js" => (script, include_str!("web/page.js")),
        "/locks.js" => (script, include_str!("web/locks.js")),
        "/checkpoints.js" => (script, include_str!("web/checkpoints.js")),
        "/cluster.js" => (script, include_str!("web/cluster.js")),
        "/graphs.js" => (script, include_str!("web/graphs.js")),
        "/history.js" => (script, include_str!("web/history.js")),
        "/job.js" => (script, include_str!("web/job.js")),
        "/past.js" => (script, include_str!("web/past.js")),
        "/timeline.js" => (script, include_str!("web/timeline.js")),
        "/server.js" => (script, include_str!("web/server.js")),
        "/elements.js" => (script, include_str!("web/elements.js")),
        "/icon.svg" => ("image/svg+xml", include_str!("web/icon.svg")),
        _ => return None,
    })
}
