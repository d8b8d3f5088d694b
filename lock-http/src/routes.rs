//! The paths of the service.

/// What a request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    OpenSession,
    RenewSession,
    CloseSession,
    Acquire,
    Release,
    Locks,
    Status,
    Events,
    ForceRelease,
    /// A file of the web page.
    Page(&'static File),
}

/// A file of the web page.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct File {
    pub(crate) kind: &'static str,
    pub(crate) text: &'static str,
}

const HTML: File = File { kind: "text/html; charset=utf-8", text: include_str!("../page/index.html") };
const STYLE: File = File { kind: "text/css; charset=utf-8", text: include_str!("../page/style.css") };
const SCRIPT: File = File { kind: "text/javascript; charset=utf-8", text: include_str!("../page/page.js") };
const DESCRIPTION: File = File { kind: "application/json", text: include_str!("../openapi.json") };
const ICON: File = File { kind: "image/svg+xml", text: include_str!("../page/icon.svg") };

/// All routes with their methods and paths. `openapi.json` describes those below `/v1/`.
pub(crate) const ROUTES: [(&str, &str, Route); 14] = [
    ("POST", "/v1/session", Route::OpenSession),
    ("PUT", "/v1/session", Route::RenewSession),
    ("DELETE", "/v1/session", Route::CloseSession),
    ("POST", "/v1/locks", Route::Acquire),
    ("DELETE", "/v1/locks", Route::Release),
    ("GET", "/v1/locks", Route::Locks),
    ("GET", "/v1/status", Route::Status),
    ("GET", "/v1/events", Route::Events),
    ("POST", "/v1/force-release", Route::ForceRelease),
    ("GET", "/", Route::Page(&HTML)),
    ("GET", "/style.css", Route::Page(&STYLE)),
    ("GET", "/page.js", Route::Page(&SCRIPT)),
    ("GET", "/openapi.json", Route::Page(&DESCRIPTION)),
    ("GET", "/icon.svg", Route::Page(&ICON)),
];

/// Why no route fits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NoRoute {
    Path,
    /// The path has only these methods.
    Method(Vec<&'static str>),
}

/// Finds the route of a request. HEAD is answered like GET, without the body.
pub(crate) fn find(method: &str, path: &str) -> Result<Route, NoRoute> {
    let method = if method == "HEAD" { "GET" } else { method };
    let of_path: Vec<_> = ROUTES.iter().filter(|(_, known, _)| *known == path).collect();
    match of_path.iter().find(|(known, ..)| *known == method) {
        Some((.., route)) => Ok(*route),
        None if of_path.is_empty() => Err(NoRoute::Path),
        None => Err(NoRoute::Method(of_path.iter().map(|(method, ..)| *method).collect())),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_description_has_exactly_the_routes_of_the_api() {
        let description: serde_json::Value = serde_json::from_str(DESCRIPTION.text).expect("JSON");
        let paths = description["paths"].as_object().expect("paths");
        let described = paths.iter().flat_map(|(path, methods)| {
            let methods = methods.as_object().expect("methods").keys();
            methods.map(move |method| (method.to_uppercase(), path.clone()))
        });
        let api = ROUTES.iter().filter(|(_, path, _)| path.starts_with("/v1/"));
        let api: BTreeSet<_> = api.map(|(method, path, _)| ((*method).to_owned(), (*path).to_owned())).collect();
        assert_eq!(described.collect::<BTreeSet<_>>(), api);
    }

    #[test]
    fn a_path_with_another_method_names_the_methods_that_it_has() {
        assert_eq!(find("PUT", "/v1/session"), Ok(Route::RenewSession));
        assert_eq!(find("HEAD", "/v1/status"), Ok(Route::Status));
        assert_eq!(find("PUT", "/v1/locks"), Err(NoRoute::Method(vec!["POST", "DELETE", "GET"])));
        assert_eq!(find("GET", "/v1/locks/a"), Err(NoRoute::Path));
    }
}
