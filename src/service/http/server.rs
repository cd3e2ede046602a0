//! Routes the HTTP requests of a connection and sends the responses.

use std::net::IpAddr;
use std::sync::Arc;

use serde_json::{Value, json};

use super::cache::Cache;
use super::request::{Next, Request, Requests};
use super::{Source, metrics};
use crate::auth::{Action, Principal, Right};
use crate::base::error::Error;
use crate::protocol::placement::Key;
use crate::protocol::rights::to_key;
use crate::rpc::dispatch::Protocol;
use crate::rpc::server_state::{Closing, Connection};
use crate::rpc::stats::CloseReason;
use crate::rpc::stream::Stream;
use crate::rpc::tls::identity::ClientCertificates;
use crate::status::network::member_json;
use crate::sys::{host_name, random_bits};

const OK: &str = "200 OK";
const FORBIDDEN: &str = "403 Forbidden";
const UNAVAILABLE: &str = "503 Service Unavailable";

const HEALTH_CHECKS: [&str; 3] = ["/livez", "/servingz", "/readyz"];

/// The maximum length in bytes of a key that `/key.json` looks up.
const MAX_KEY: usize = 1024;

const TEXT: &str = "text/plain; charset=utf-8";
const HTML: &str = "text/html; charset=utf-8";
const JSON: &str = "application/json";

/// The headers of every response. They disable caching, and stop other origins from embedding or reading the
/// response.
const HEADERS: &str = "Allow: GET, HEAD\r\nCache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\n\
    Referrer-Policy: no-referrer\r\nCross-Origin-Resource-Policy: same-origin\r\n";

/// The protocol that serves the connections of the HTTP port.
pub(crate) struct HttpService {
    source: Arc<dyn Source>,
    cache: Cache,
}

/// Why a caller gets nothing but the health checks.
enum Outsider<'a> {
    /// The node uses TLS, and the caller has presented no certificate.
    NoCertificate,
    /// The node does not trust the caller's host.
    Stranger,
    /// The request is for this name, which is not the node's. A web site can resolve its name to any address, and a
    /// browser on a trusted host then lets the site's pages read the responses (DNS rebinding).
    OtherName(&'a str),
}

/// An HTTP response. Its `Content-Length` header is added when it is encoded.
struct Answer {
    status: &'static str,
    content_type: &'static str,
    /// Header lines to send in addition to [`HEADERS`].
    headers: String,
    body: Arc<Vec<u8>>,
}

impl Answer {
    fn new(status: &'static str, content_type: &'static str, body: impl Into<Vec<u8>>) -> Answer {
        Answer {
            status,
            content_type,
            headers: String::new(),
            body: Arc::new(body.into()),
        }
    }

    /// Returns the bytes to send. The body is left out in the response to a HEAD request.
    fn encode(&self, is_head: bool, keeps_alive: bool) -> Vec<u8> {
        let (status, of, length) = (self.status, self.content_type, self.body.len());
        let connection = if keeps_alive { "keep-alive" } else { "close" };
        let head = format!(
            "HTTP/1.1 {status}\r\nContent-Type: {of}\r\nContent-Length: {length}\r\n\
             Connection: {connection}\r\n{HEADERS}{}\r\n",
            self.headers
        );
        let mut bytes = head.into_bytes();
        if !is_head {
            bytes.extend_from_slice(&self.body);
        }
        bytes
    }
}

impl Protocol for HttpService {
    const CLIENT_CERTIFICATES: ClientCertificates = ClientCertificates::Optional;

    fn serve(&self, connection: &Connection, stream: Stream) -> Result<(), Closing> {
        let (server, limits) = (&connection.server, &connection.server.limits);
        let mut requests = Requests {
            stream: stream.clone(),
            limits,
            idle_timeout: limits.first_call_timeout,
            buffer: Vec::new(),
        };
        let gate = &self.source.node().endpoint().gate;
        let principal = connection.principal(&stream, gate);
        let has_tls = stream.tls.is_some();
        if principal.is_some() && (has_tls || gate.trust.knows(connection.peer.ip())) {
            connection.prefer();
        }
        let send = |bytes: Vec<u8>| stream.write_all(&bytes, limits.message_timeout);
        while !server.stopping.is_requested() {
            let next = connection.wait_for_request(|| requests.next());
            let request = match next.unwrap_or(Ok(Next::End))? {
                Next::Request(request) => request,
                Next::End => break,
                Next::Rejected(status, reason) => {
                    let answer = Answer::new(status, TEXT, format!("{reason}\n"));
                    send(answer.encode(false, false))?;
                    return Err(Closing::new(CloseReason::Malformed, reason));
                }
            };
            let admitted = match &principal {
                None => Err(Outsider::NoCertificate),
                Some(principal) if has_tls => Ok(principal),
                Some(principal) => self
                    .admit(&request, connection.peer.ip())
                    .map(|()| principal),
            };
            let principal = match admitted {
                Ok(principal) => principal,
                Err(outsider) => {
                    let answer = self.answer_outsider(&request, &outsider, connection);
                    return Ok(send(answer.encode(request.is_head, false))?);
                }
            };
            let answer = self.answer(&request, principal);
            send(answer.encode(request.is_head, request.keeps_alive))?;
            connection.record_use();
            if !request.keeps_alive {
                break;
            }
        }
        Ok(())
    }
}

impl HttpService {
    /// Creates a service that shows the data of `source`.
    pub(crate) fn new(source: Arc<dyn Source>) -> HttpService {
        HttpService {
            source,
            cache: Cache::default(),
        }
    }

    /// Checks a request that has arrived without TLS.
    fn admit<'a>(&self, request: &'a Request, caller: IpAddr) -> Result<(), Outsider<'a>> {
        let endpoint = self.source.node().endpoint();
        let trust = &endpoint.gate.trust;
        // A health check must not wait for a name server.
        let is_trusted = if HEALTH_CHECKS.contains(&request.path.as_str()) {
            trust.knows(caller)
        } else {
            trust.accepts(caller)
        };
        let is_own = |name: &str| {
            let is_it = |known: &str| known.trim_suffix('.').eq_ignore_ascii_case(name);
            name.parse::<IpAddr>().is_ok()
                || is_it("localhost")
                || is_it(&host_name())
                || trust.has_peer(name)
                || endpoint.http_hosts.iter().any(|known| is_it(known))
        };
        match &request.host {
            _ if !is_trusted => Err(Outsider::Stranger),
            Some(name) if !is_own(name) => Err(Outsider::OtherName(name)),
            _ => Ok(()),
        }
    }

    /// Returns the result of a health check, or None if `path` is not one of the [`HEALTH_CHECKS`].
    fn check_health(&self, path: &str) -> Option<Answer> {
        match path {
            "/livez" => Some(Answer::new(OK, TEXT, "ok\n")),
            "/servingz" => Some(health(refusal(&*self.source), "serving\n")),
            "/readyz" => Some(health(problem(&*self.source), "ready\n")),
            _ => None,
        }
    }

    fn answer_outsider(
        &self,
        request: &Request,
        outsider: &Outsider<'_>,
        connection: &Connection,
    ) -> Answer {
        match self.check_health(&request.path) {
            Some(answer) if answer.status == OK => return answer,
            // The reason can reveal addresses and sizes.
            Some(_) => {
                return Answer::new(
                    UNAVAILABLE,
                    TEXT,
                    "unavailable; a caller with access can see why\n",
                );
            }
            None => (),
        }
        let gate = &self.source.node().endpoint().gate;
        let text = match outsider {
            Outsider::NoCertificate => {
                let denial = gate.deny_anonymous("this HTTP request", &connection.login());
                let advice = "To open this page in a browser, pack a client certificate with `openssl pkcs12 -export \
                    -in CERT -inkey KEY -out me.p12`, import that file, and restart the browser.";
                format!("{advice}\n\n{denial}")
            }
            Outsider::Stranger => gate.deny_stranger(connection.peer.ip(), "HTTP").into(),
            Outsider::OtherName(name) => {
                let name = Key::new(name.as_bytes());
                let why = format!(
                    "the node does not know the name \"{name}\"; ask for its IP address, or if the name is yours, \
                     start the node with --http-host NAME"
                );
                gate.audit.turn_away(why).into()
            }
        };
        Answer::new(FORBIDDEN, TEXT, text + "\n")
    }

    fn answer(&self, request: &Request, principal: &Principal) -> Answer {
        if let Some(answer) = self.check_health(&request.path) {
            return answer;
        }
        let right = match request.path.as_str() {
            "/key.json" => to_key(Action::Read, &request.query),
            _ => Right::Monitor,
        };
        if let Err(denial) = principal.check("an HTTP request", right) {
            return Answer::new(FORBIDDEN, TEXT, format!("{denial}\n"));
        }
        let source = &*self.source;
        match request.path.as_str() {
            "/" => page(),
            "/metrics" => {
                let format = metrics::Format::accepted(&request.accept);
                Answer::new(OK, format.content_type(), metrics::encode(source, format))
            }
            "/status.json" => self.cached(b"", || source.status()),
            "/key.json" if request.query.len() <= MAX_KEY => {
                // Prefix a slash, so that the empty key does not share the cache slot of the status.
                let question = [b"/", &request.query[..]].concat();
                self.cached(&question, || source.key(&request.query))
            }
            _ => Answer::new("404 Not Found", TEXT, "page not found\n"),
        }
    }

    /// Returns the JSON from `ask`, with this node's own view added as `here`. The response is cached, so it
    /// is computed at most once per second.
    fn cached(&self, question: &[u8], ask: impl FnOnce() -> Result<Value, Error>) -> Answer {
        let answer = self.cache.get(question, || {
            let mut answer = ask().unwrap_or_else(|e| json!({ "error": e.to_string() }));
            answer["here"] = here(&*self.source);
            answer.to_string().into_bytes()
        });
        match answer {
            Some(body) => Answer {
                body,
                ..Answer::new(OK, JSON, "")
            },
            None => Answer::new(
                UNAVAILABLE,
                TEXT,
                "the node is handling too many requests; try again later\n",
            ),
        }
    }
}

/// Returns this node's own view of the cluster: the members that it knows, and its recent membership events.
fn here(source: &dyn Source) -> Value {
    let node = source.node();
    let members = node.members();
    let faults = node.members_out_of_service();
    let members = members.iter().map(|member| {
        let mut object = member_json(member);
        object["fault"] = json!(faults.get(&member.location));
        object
    });
    let events = node.recent_events().into_iter();
    let events = events.map(|(at, text)| json!({ "at": at, "text": text }));
    json!({
        "at": node.unix_millis(),
        "location": node.location().name(),
        "version": env!("CARGO_PKG_VERSION"),
        "ready": problem(source).is_none(),
        "tls_warnings": node.tls_status().map(|tls| tls.warnings).unwrap_or_default(),
        "members": members.collect::<Vec<_>>(),
        "events": events.collect::<Vec<_>>(),
    })
}

/// Returns the reason why clients should not send requests to this node, if there is one.
fn refusal(source: &dyn Source) -> Option<String> {
    let node = source.node();
    if node.is_out_of_service() {
        let fault = node.fault().unwrap_or_default();
        return Some(format!("this node is out of service: {fault}"));
    }
    if !node.has_joined() || node.endpoint().shutdown().is_requested() {
        return Some("the node is joining or leaving the cluster".into());
    }
    if !source.is_serving() {
        return Some("the node does not serve clients; its status page gives the reason".into());
    }
    None
}

/// Returns the reason why this node is not fully working, if there is one. The node may serve requests anyway.
fn problem(source: &dyn Source) -> Option<String> {
    let node = source.node();
    if node.is_out_of_service() {
        return refusal(source);
    }
    let fault = node.fault();
    let fault = fault.map(|fault| format!("this node is faulty: {fault}"));
    fault.or_else(|| source.alarm()).or_else(|| refusal(source))
}

/// Returns the response to a health check, which fails if there is a `failure`.
fn health(failure: Option<String>, success: &str) -> Answer {
    match failure {
        Some(why) => Answer::new(UNAVAILABLE, TEXT, why + "\n"),
        None => Answer::new(OK, TEXT, success),
    }
}

fn page() -> Answer {
    let nonce = format!("{:032x}", random_bits());
    let mut answer = Answer::new(OK, HTML, super::page::html(&nonce));
    answer.headers = format!(
        "Content-Security-Policy: default-src 'none'; script-src 'nonce-{nonce}'; \
         style-src 'nonce-{nonce}'; connect-src 'self'; img-src data:; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'\r\n"
    );
    answer
}
