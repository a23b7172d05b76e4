//! The web console's built files. It performs no I/O.

/// Path, media type and content.
pub const FILES: [(&str, &str, &[u8]); 3] = [
    ("/", "text/html; charset=utf-8", include_bytes!("dist/index.html")),
    ("/app.js", "text/javascript; charset=utf-8", include_bytes!("dist/app.js")),
    ("/app.css", "text/css; charset=utf-8", include_bytes!("dist/app.css")),
];
