//! The service's routing table.

/// What a request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    OpenSession,
    /// A request with a `Lock-Session` header.
    OfSession(SessionRoute),
    Reservation(ReservationRoute),
    Read(ReadRoute),
    /// A command that always needs the token.
    Operator(OperatorRoute),
    /// A request from a supervisor or from Prometheus.
    Probe(Probe),
    /// One of the web page's files.
    Page(&'static File),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionRoute {
    Renew,
    Close,
    Acquire,
    Publish,
    Release,
    AcquirePermit,
    ReleasePermit,
    RunOnce,
    EndRun,
    Transfer,
    Claim,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReservationRoute {
    Take,
    Extend,
    Free,
    List,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadRoute {
    Locks,
    Semaphores,
    Marks,
    Jobs,
    History,
    Status,
    Events,
    Why,
    Deadlocks,
    Search,
    Changes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OperatorRoute {
    ForceRelease,
    DeleteMark,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    Health,
    Readiness,
    Metrics,
}

/// One of the web page's files.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct File {
    pub(crate) content_type: &'static str,
    pub(crate) text: &'static str,
}

const HTML: File = File { content_type: "text/html; charset=utf-8", text: include_str!("../page/index.html") };
const STYLE: File = File { content_type: "text/css; charset=utf-8", text: include_str!("../page/style.css") };
const HISTORY_STYLE: File = File { text: include_str!("../page/history.css"), ..STYLE };
const OPENAPI_SPEC: File = File { content_type: "application/json", text: include_str!("../openapi.json") };
const ICON: File = File { content_type: "image/svg+xml", text: include_str!("../page/icon.svg") };

const fn script(text: &'static str) -> File {
    File { content_type: "text/javascript; charset=utf-8", text }
}

/// All routes with their methods and paths. `openapi.json` describes those under `/v1/`.
const ROUTES: &[(&str, &str, Route)] = &[
    ("POST", "/v1/session", Route::OpenSession),
    ("PUT", "/v1/session", Route::OfSession(SessionRoute::Renew)),
    ("DELETE", "/v1/session", Route::OfSession(SessionRoute::Close)),
    ("POST", "/v1/locks", Route::OfSession(SessionRoute::Acquire)),
    ("PUT", "/v1/locks", Route::OfSession(SessionRoute::Publish)),
    ("DELETE", "/v1/locks", Route::OfSession(SessionRoute::Release)),
    ("POST", "/v1/semaphores", Route::OfSession(SessionRoute::AcquirePermit)),
    ("DELETE", "/v1/semaphores", Route::OfSession(SessionRoute::ReleasePermit)),
    ("POST", "/v1/once", Route::OfSession(SessionRoute::RunOnce)),
    ("PUT", "/v1/once", Route::OfSession(SessionRoute::EndRun)),
    ("POST", "/v1/transfer", Route::OfSession(SessionRoute::Transfer)),
    ("POST", "/v1/claim", Route::OfSession(SessionRoute::Claim)),
    ("POST", "/v1/reservations", Route::Reservation(ReservationRoute::Take)),
    ("PUT", "/v1/reservations", Route::Reservation(ReservationRoute::Extend)),
    ("DELETE", "/v1/reservations", Route::Reservation(ReservationRoute::Free)),
    ("GET", "/v1/reservations", Route::Reservation(ReservationRoute::List)),
    ("GET", "/v1/locks", Route::Read(ReadRoute::Locks)),
    ("GET", "/v1/semaphores", Route::Read(ReadRoute::Semaphores)),
    ("GET", "/v1/marks", Route::Read(ReadRoute::Marks)),
    ("GET", "/v1/jobs", Route::Read(ReadRoute::Jobs)),
    ("GET", "/v1/history", Route::Read(ReadRoute::History)),
    ("GET", "/v1/status", Route::Read(ReadRoute::Status)),
    ("GET", "/v1/events", Route::Read(ReadRoute::Events)),
    ("GET", "/v1/why", Route::Read(ReadRoute::Why)),
    ("GET", "/v1/deadlocks", Route::Read(ReadRoute::Deadlocks)),
    ("GET", "/v1/search", Route::Read(ReadRoute::Search)),
    ("GET", "/v1/changes", Route::Read(ReadRoute::Changes)),
    ("POST", "/v1/force-release", Route::Operator(OperatorRoute::ForceRelease)),
    ("DELETE", "/v1/marks", Route::Operator(OperatorRoute::DeleteMark)),
    ("GET", "/healthz", Route::Probe(Probe::Health)),
    ("GET", "/readyz", Route::Probe(Probe::Readiness)),
    ("GET", "/metrics", Route::Probe(Probe::Metrics)),
    ("GET", "/", Route::Page(&HTML)),
    ("GET", "/style.css", Route::Page(&STYLE)),
    ("GET", "/history.css", Route::Page(&HISTORY_STYLE)),
    ("GET", "/openapi.json", Route::Page(&OPENAPI_SPEC)),
    ("GET", "/icon.svg", Route::Page(&ICON)),
    ("GET", "/page.js", Route::Page(&script(include_str!("../page/page.js")))),
    ("GET", "/common.js", Route::Page(&script(include_str!("../page/common.js")))),
    ("GET", "/lists.js", Route::Page(&script(include_str!("../page/lists.js")))),
    ("GET", "/details.js", Route::Page(&script(include_str!("../page/details.js")))),
    ("GET", "/blockers.js", Route::Page(&script(include_str!("../page/blockers.js")))),
    ("GET", "/elsewhere.js", Route::Page(&script(include_str!("../page/elsewhere.js")))),
    ("GET", "/force.js", Route::Page(&script(include_str!("../page/force.js")))),
    ("GET", "/history.js", Route::Page(&script(include_str!("../page/history.js")))),
    ("GET", "/jobs.js", Route::Page(&script(include_str!("../page/jobs.js")))),
    ("GET", "/outage.js", Route::Page(&script(include_str!("../page/outage.js")))),
    ("GET", "/records.js", Route::Page(&script(include_str!("../page/records.js")))),
    ("GET", "/runs.js", Route::Page(&script(include_str!("../page/runs.js")))),
    ("GET", "/sign-in.js", Route::Page(&script(include_str!("../page/sign-in.js")))),
    ("GET", "/span.js", Route::Page(&script(include_str!("../page/span.js")))),
    ("GET", "/timeline.js", Route::Page(&script(include_str!("../page/timeline.js")))),
    ("GET", "/waits.js", Route::Page(&script(include_str!("../page/waits.js")))),
];

/// Why no route matches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NoRoute {
    Path,
    /// The path only supports these methods.
    Method(Vec<&'static str>),
}

/// Finds the route for a request. HEAD is handled like GET, without the body.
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
    fn the_openapi_spec_lists_exactly_the_api_routes() {
        let description: serde_json::Value = serde_json::from_str(OPENAPI_SPEC.text).expect("JSON");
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
    fn a_request_with_the_wrong_method_is_told_the_allowed_methods() {
        assert_eq!(find("PUT", "/v1/session"), Ok(Route::OfSession(SessionRoute::Renew)));
        assert_eq!(find("HEAD", "/v1/status"), Ok(Route::Read(ReadRoute::Status)));
        assert_eq!(find("PATCH", "/v1/locks"), Err(NoRoute::Method(vec!["POST", "PUT", "DELETE", "GET"])));
        assert_eq!(find("GET", "/v1/locks/a"), Err(NoRoute::Path));
    }
}
