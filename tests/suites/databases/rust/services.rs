//! An order service calls a stock service, over HTTP and over gRPC.

use std::convert::Infallible;
use std::net::SocketAddr;

use bytes::Bytes;
use covenant_sql::{CONTEXT_HEADER, ClientLayer, RECEIPT_HEADER};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use http::{Request, Response, StatusCode};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Empty, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::Status;
use tonic::transport::Channel;
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tower::{BoxError, Layer, ServiceExt, service_fn};

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn only_the_work_of_a_complete_and_successful_call_is_committed() -> Result<()> {
    let databases = shop(Setup::default()).await?;
    let moves = "CREATE TABLE moves (id int AUTO_INCREMENT PRIMARY KEY)";
    databases.stock.run(moves).await?;
    let service = without_pools(&databases)
        .mysql(STOCK, databases.stock.mysql_pool()?)
        .build()?;
    let root = without_pools(&databases).postgres(ORDERS, databases.orders.postgres_pool()?);
    let (covenant, http, grpc) = (
        root.build()?,
        serve_http(&service).await?,
        serve_grpc(&service).await?,
    );

    over_http(&covenant, http).await?;
    settles(&databases, (1, 1)).await?;
    over_grpc(&covenant, &grpc).await?;
    settles(&databases, (2, 2)).await?;
    wrong_contexts_are_refused(&covenant, http).await?;
    through_a_service_without_a_database(&databases, &covenant, http).await?;
    settles(&databases, (2, 3)).await?;

    // Nobody has the receipts of these branches, so the coordinator finds them after their transaction's end.
    tokio::try_join!(
        lost_responses(&covenant, http, &grpc),
        dropped_receipts(&covenant, http, &grpc)
    )?;
    settles(&databases, (3, 3)).await?;
    assert_eq!(databases.stock.number("SELECT count(*) FROM moves").await?, 2);
    assert_eq!(subjects(&databases).await?, "take take take");
    Ok(())
}

/// The stock service. `move` can be repeated in one transaction, because it locks no row that exists.
async fn work(tx: Option<&Transaction>, command: &str) -> Result<()> {
    let tx = tx.context("no transaction")?;
    match command {
        "nothing" => {}
        "move" => drop(
            tx.mysql(STOCK)
                .await?
                .exec_insert("INSERT INTO moves VALUES ()", ())
                .await?
                .context("no id")?,
        ),
        _ => take(tx).await.and(tx.emit(event(command)))?,
    }
    if command == "swallow" {
        let _ignored = tx
            .mysql(STOCK)
            .await?
            .query_drop("UPDATE stock SET nonsense = 1")
            .await;
    }
    ensure!(command != "fail", "out of ink");
    Ok(())
}

async fn handle(request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    let tx = request.extensions().get::<Transaction>().cloned();
    let (status, text) = match work(tx.as_ref(), &request.uri().path()[1..]).await {
        Ok(()) if request.uri().path() == "/nothing" => (StatusCode::NO_CONTENT, String::new()),
        Ok(()) => (StatusCode::OK, "done".to_owned()),
        Err(error) => (StatusCode::UNPROCESSABLE_ENTITY, error.to_string()),
    };
    // A handle that outlives the handler must not keep the branch open.
    std::mem::forget(tx);
    let mut response = Response::new(Full::from(text));
    *response.status_mut() = status;
    Ok(response)
}

async fn serve_http(covenant: &Covenant) -> Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let (address, service) = (
        listener.local_addr()?,
        covenant.server_layer().layer(service_fn(handle)),
    );
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let service = service.clone();
            let service = hyper::service::service_fn(move |request| service.clone().oneshot(request));
            tokio::spawn(
                hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(socket), service),
            );
        }
    });
    Ok(address)
}

/// What the network does to a response.
#[derive(Clone, Copy, PartialEq)]
enum Harm {
    None,
    Lose,
    DropReceipt,
    BreakBody,
}

type Harmed = Response<BoxBody<Bytes, BoxError>>;

async fn send(to: SocketAddr, request: Request<Empty<Bytes>>, harm: Harm) -> Result<Harmed, BoxError> {
    let socket = TokioIo::new(TcpStream::connect(to).await?);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(socket).await?;
    tokio::spawn(connection);
    let response = harmed(sender.send_request(request).await?, harm)?;
    Ok(response.map(|body| match harm {
        Harm::BreakBody => BodyExt::boxed(StreamBody::new(stream::iter([Err::<Frame<Bytes>, _>(
            "broken off".into(),
        )]))),
        _ => body.map_err(BoxError::from).boxed(),
    }))
}

fn harmed<B>(mut response: Response<B>, harm: Harm) -> Result<Response<B>, BoxError> {
    if harm == Harm::DropReceipt {
        response.headers_mut().remove(RECEIPT_HEADER);
    }
    (harm != Harm::Lose)
        .then_some(response)
        .ok_or_else(|| "lost".into())
}

fn request(command: &str) -> Request<Empty<Bytes>> {
    Request::post(format!("/{command}"))
        .body(Empty::new())
        .expect("a valid path")
}

/// The status and the body of a call.
async fn post(tx: &Transaction, to: SocketAddr, command: &str, harm: Harm) -> Result<String> {
    let client = tx.caller(service_fn(move |request| send(to, request, harm)));
    let response = client.oneshot(request(command)).await;
    text(response.map_err(anyhow::Error::from_boxed)?).await
}

async fn text(response: Response<impl hyper::body::Body<Error = BoxError>>) -> Result<String> {
    let status = response.status().as_u16();
    let body = response
        .into_body()
        .collect()
        .await
        .map_err(anyhow::Error::from_boxed)?;
    Ok(format!("{status} {}", String::from_utf8_lossy(&body.to_bytes())))
}

async fn over_http(covenant: &Covenant, to: SocketAddr) -> Result<()> {
    // Each call changes the same row, so it would time out unless the locks of the one before were gone.
    let tx = covenant.begin();
    order(&tx).await?;
    assert_eq!(post(&tx, to, "fail", Harm::None).await?, "422 out of ink");
    contains(
        &post(&tx, to, "swallow", Harm::None).await?,
        &["409", "STATEMENT_FAILED"],
    )?;
    fails(post(&tx, to, "take", Harm::BreakBody).await, &["broken off"])?;
    // The request's own handle decides, although the client is the root's.
    let (child, mut of_child) = (tx.nested("").await?, request("take"));
    of_child.extensions_mut().insert(child.clone());
    let client = tx.caller(service_fn(move |request| send(to, request, Harm::None)));
    let response = client
        .oneshot(of_child)
        .await
        .map_err(anyhow::Error::from_boxed)?;
    assert_eq!(text(response).await?, "200 done");
    child.rollback().await?;
    assert_eq!(post(&tx, to, "take", Harm::None).await?, "200 done");
    let shared = ClientLayer.layer(service_fn(move |request| send(to, request, Harm::None)));
    let call = async |command, tx: Option<&Transaction>| {
        let mut request = request(command);
        tx.map(|tx| request.extensions_mut().insert(tx.clone()));
        shared
            .clone()
            .oneshot(request)
            .await
            .map_err(anyhow::Error::from_boxed)
    };
    assert_eq!(call("nothing", Some(&tx)).await?.status(), 204);
    assert_eq!(text(call("take", None).await?).await?, "422 no transaction");
    tx.commit().await?;

    let forgetful = covenant.run_without_key(|_| async {
        let on_purpose = covenant_sql::outside(call("take", None)).await?;
        assert_eq!(text(on_purpose).await?, "422 no transaction");
        fails(call("take", None).await, &["NO_TRANSACTION", "outside"])
    });
    fails(forgetful.await, &["NO_TRANSACTION"])?;

    let tx = covenant.begin();
    post(&tx, to, "take", Harm::None).await?;
    tx.rollback().await?;
    let tx = covenant.begin();
    drop(call("take", Some(&tx)).await?);
    fails(tx.commit().await, &["Misuse", "RESPONSE_UNREAD"])?;
    let tx = covenant.begin();
    let open = call("take", Some(&tx)).await?;
    fails(tx.commit().await, &["still open"])?;
    fails(text(open).await, &["has ended"])
}

async fn wrong_contexts_are_refused(covenant: &Covenant, to: SocketAddr) -> Result<()> {
    let tx = covenant.begin();
    let context = tx.call().await?.context().to_owned();
    let (words, log) = (Vec::from_iter(context.split(' ')), "0".repeat(32));
    let times = format!("{} {}", words[2], words[3]);
    for (from, to_text, said) in [
        (words[1], "'; DROP TABLE stock; --", ["400", "malformed"]),
        (&times, "1000 2000", ["409", "DEADLINE_EXCEEDED"]),
        (&times, "9000000000000 9000000001000", ["400", "ahead"]),
        (words[4], &log, ["409", "OTHER_LOG"]),
    ] {
        let mut request = request("take");
        request
            .headers_mut()
            .insert(CONTEXT_HEADER, context.replace(from, to_text).parse()?);
        let response = send(to, request, Harm::None)
            .await
            .map_err(anyhow::Error::from_boxed)?;
        ensure!(!response.headers().contains_key(RECEIPT_HEADER));
        contains(&text(response).await?, &said)?;
    }
    // A second layer must not replace the receipt of the first with its own, empty one.
    let idle =
        service_fn(async |_: Request<()>| Ok::<_, Infallible>(Response::new(Full::<Bytes>::default())));
    let twice = covenant.server_layer().layer(covenant.server_layer().layer(idle));
    let response = twice
        .oneshot(Request::builder().header(CONTEXT_HEADER, &context).body(())?)
        .await?;
    ensure!(response.status().is_server_error() && !response.headers().contains_key(RECEIPT_HEADER));
    Ok(())
}

/// This uses the plain functions, as another transport would.
async fn through_a_service_without_a_database(
    databases: &Databases,
    covenant: &Covenant,
    to: SocketAddr,
) -> Result<()> {
    let gateway = without_pools(databases)
        .remote("no-agent")
        .remote(STOCK)
        .build()?;
    let tx = covenant.begin();
    for accepts in [false, true] {
        let call = tx.call().await?;
        let joined = gateway.join(call.context()).await?;
        let kept = joined.transaction().clone();
        assert_eq!(post(&kept, to, "take", Harm::None).await?, "200 done");
        let receipt = joined.finish().await?;
        fails(kept.emit(event("late")), &["Ended"])?;
        if accepts {
            call.accept(Some(&receipt))?;
        } else {
            call.discard(Some(&receipt));
        }
    }
    Ok(tx.commit().await.map(drop)?)
}

/// Any generated service will do. The field `service` carries the command.
struct Stock;

#[tonic::async_trait]
impl Health for Stock {
    async fn check(
        &self,
        request: tonic::Request<HealthCheckRequest>,
    ) -> tonic::Result<tonic::Response<HealthCheckResponse>> {
        let done = work(request.extensions().get(), &request.get_ref().service).await;
        done.map_err(|error| Status::failed_precondition(error.to_string()))?;
        Ok(HealthCheckResponse::default().into())
    }

    type WatchStream = BoxStream<'static, tonic::Result<HealthCheckResponse>>;

    /// Its error comes in the trailers, after the receipt.
    async fn watch(
        &self,
        request: tonic::Request<HealthCheckRequest>,
    ) -> tonic::Result<tonic::Response<Self::WatchStream>> {
        let first = self.check(request).await?.into_inner();
        Ok(tonic::Response::new(
            stream::iter([Ok(first), Err(Status::data_loss("too late"))]).boxed(),
        ))
    }
}

async fn serve_grpc(covenant: &Covenant) -> Result<Channel> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    let server = tonic::transport::Server::builder().layer(covenant.server_layer());
    tokio::spawn(server.serve_with_incoming(HealthServer::new(Stock), TcpListenerStream::new(listener)));
    Ok(Channel::from_shared(url)?.connect().await?)
}

async fn check(tx: &Transaction, channel: &Channel, command: &str, harm: Harm) -> tonic::Result<()> {
    let network = channel
        .clone()
        .map_result(move |response| harmed(response?, harm));
    let request = HealthCheckRequest {
        service: command.into(),
    };
    HealthClient::new(tx.caller(network))
        .check(request)
        .await
        .map(drop)
}

async fn over_grpc(covenant: &Covenant, channel: &Channel) -> Result<()> {
    let tx = covenant.begin();
    order(&tx).await?;
    fails(
        check(&tx, channel, "fail", Harm::None).await,
        &["FailedPrecondition", "out of ink"],
    )?;
    fails(
        check(&tx, channel, "swallow", Harm::None).await,
        &["Aborted", "STATEMENT_FAILED"],
    )?;
    let mut client = HealthClient::new(tx.caller(channel.clone()));
    let mut stream = client
        .watch(HealthCheckRequest {
            service: "take".into(),
        })
        .await?
        .into_inner();
    stream.message().await?;
    fails(stream.message().await, &["too late"])?;
    check(&tx, channel, "take", Harm::None).await?;
    Ok(tx.commit().await.map(drop)?)
}

async fn lost_responses(covenant: &Covenant, to: SocketAddr, channel: &Channel) -> Result<()> {
    let tx = covenant.begin();
    order(&tx).await?;
    fails(post(&tx, to, "move", Harm::Lose).await, &["lost"])?;
    fails(check(&tx, channel, "move", Harm::Lose).await, &["lost"])?;
    post(&tx, to, "move", Harm::None).await?;
    check(&tx, channel, "move", Harm::None).await?;
    Ok(tx.commit().await.map(drop)?)
}

async fn dropped_receipts(covenant: &Covenant, to: SocketAddr, channel: &Channel) -> Result<()> {
    let (http, grpc) = (covenant.begin(), covenant.begin());
    tokio::try_join!(order(&http), order(&grpc))?;
    fails(
        post(&http, to, "move", Harm::DropReceipt).await,
        &["RECEIPT_INVALID"],
    )?;
    fails(
        check(&grpc, channel, "move", Harm::DropReceipt).await,
        &["RECEIPT_INVALID"],
    )?;
    fails(http.commit().await, &["RECEIPT_INVALID"])?;
    fails(grpc.commit().await, &["RECEIPT_INVALID"])
}
