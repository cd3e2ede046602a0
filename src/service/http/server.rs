//! Routes the HTTP requests of a connection and sends the responses.

use std::sync::Arc;

use serde_json::{Value, json};

use super::cache::Cache;
use super::request::{Next, Request, Requests};
use super::{Source, metrics};
use crate::auth::{Action, Login, Principal, Right};
use crate::base::error::Error;
use crate::protocol::rights::to_key;
use crate::rpc::dispatch::Protocol;
use crate::rpc::server_state::{Closing, Connection};
use crate::rpc::stats::CloseReason;
use crate::rpc::stream::Stream;
use crate::rpc::tls::identity::ClientCertificates;
use crate::status::network::member_json;
use crate::sys::random_bits;

const OK: &str = "200 OK";
const FORBIDDEN: &str = "403 Forbidden";
const UNAVAILABLE: &str = "503 Service Unavailable";

/// The maximum length in bytes of a key that `/key.json` looks up.
const MAX_KEY: usize = 1024;

const TEXT: &str = "text/plain; charset=utf-8";
const HTML: &str = "text/html; charset=utf-8";
const JSON: &str = "application/json";

/// The headers of every response. They disable caching, and stop other origins from embedding or reading the
/// response.
///
/// They do not protect against DNS rebinding, because a site whose name resolves to this node counts as the
/// same origin. Checking the `Host` header would prevent that, but proxies may forward any host name.
const HEADERS: &str = "Allow: GET, HEAD\r\nCache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\n\
    Referrer-Policy: no-referrer\r\nCross-Origin-Resource-Policy: same-origin\r\n";

/// The protocol that serves the connections of the HTTP port.
pub(crate) struct HttpService {
    source: Arc<dyn Source>,
    cache: Cache,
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
        let principal = connection.principal(&stream, &self.source.node().endpoint().gate);
        if principal.is_some() && stream.tls.is_some() {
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
            let Some(principal) = &principal else {
                let answer = self.answer_anonymous(&request, &connection.login());
                send(answer.encode(request.is_head, false))?;
                break;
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

    /// Returns the result of a health check, or None if `path` is not a health check.
    fn check_health(&self, path: &str) -> Option<Answer> {
        match path {
            "/livez" => Some(Answer::new(OK, TEXT, "ok\n")),
            "/servingz" => Some(health(refusal(&*self.source), "serving\n")),
            "/readyz" => Some(health(problem(&*self.source), "ready\n")),
            _ => None,
        }
    }

    /// Answers a caller that has presented no certificate, although the node uses TLS.
    fn answer_anonymous(&self, request: &Request, login: &Login) -> Answer {
        match self.check_health(&request.path) {
            Some(answer) if answer.status == OK => answer,
            // The reason can reveal addresses and sizes.
            Some(_) => Answer::new(
                UNAVAILABLE,
                TEXT,
                "unavailable; use a client certificate to see why\n",
            ),
            None => {
                let gate = &self.source.node().endpoint().gate;
                let denial = gate.deny_anonymous("this HTTP request", login);
                let advice = "To open this page in a browser, pack a client certificate with `openssl pkcs12 -export \
                    -in CERT -inkey KEY -out me.p12`, import that file, and restart the browser.";
                Answer::new(FORBIDDEN, TEXT, format!("{advice}\n\n{denial}\n"))
            }
        }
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
