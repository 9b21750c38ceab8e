//! Messages with a delivery time: how late they come, and how fast those that are due at once.
//!
//! All are sent first, then read from the topic that they were sent to. The broker's store times show when each was delivered, so
//! that reading them slowly changes nothing.

use std::net::SocketAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use bytes::BytesMut;
use hdrhistogram::Histogram;
use protocol::header::{PullMessageRequestHeader, PullMessageResponseHeader, SendMessageRequestHeader};
use protocol::message::MessageView;
use protocol::{RemotingCommand, RequestCode, ResponseCode, frame, properties, sys_flag};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::responses::next_response;

/// Requests in flight on the one connection.
const IN_FLIGHT: usize = 256;
const QUEUES: i32 = 8;

/// What to send.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Options {
    /// Broker address.
    #[arg(long)]
    broker: SocketAddr,
    /// Number of messages.
    #[arg(long, default_value_t = 100_000)]
    messages: u64,
    /// Message body in bytes.
    #[arg(long, default_value_t = 1024)]
    size: usize,
    /// Seconds until the first message is due. All messages must be sent by then.
    #[arg(long, default_value_t = 20)]
    after: u64,
    /// Time span over which the delivery times are spread, in milliseconds.
    #[arg(long, default_value_t = 1_000)]
    within_ms: u64,
    /// An empty topic; created on first use.
    #[arg(long, default_value = "BENCH_TIMERS")]
    topic: String,
}

/// Sends, waits, reads, and prints one line.
pub(crate) async fn run(options: &Options) -> anyhow::Result<()> {
    let first_ms = unix_ms()? + options.after * 1_000;
    let mut stream = TcpStream::connect(options.broker).await?;
    stream.set_nodelay(true)?;
    let mut input = BytesMut::new();
    let mut sent = 0;
    while sent < options.messages {
        let end = options.messages.min(sent + IN_FLIGHT as u64);
        let mut out = BytesMut::new();
        for number in sent..end {
            frame::encode(&send(options, number, first_ms), &mut out);
        }
        stream.write_all_buf(&mut out).await?;
        for _ in sent..end {
            let response = next_response(&mut stream, &mut input).await?;
            ensure!(
                response.response_code() == Some(ResponseCode::Success),
                "refused: {:?}",
                response.remark
            );
        }
        sent = end;
    }
    let left = first_ms
        .checked_sub(unix_ms()?)
        .context("the first were due before all were sent: give --after more")?;
    tokio::time::sleep(Duration::from_millis(left + options.within_ms)).await;

    let mut late = Histogram::<u64>::new(3)?;
    let (mut first, mut last) = (i64::MAX, 0);
    for queue in 0..QUEUES {
        let mut offset = 0;
        while offset < i64::try_from(options.messages)? / i64::from(QUEUES) {
            let response = pull(&mut stream, &mut input, &options.topic, queue, offset).await?;
            for message in MessageView::iter(&response.body) {
                let message = message?;
                let due: i64 =
                    message.property(properties::TIMER_DELIVER_MS).context("no due time")?.parse()?;
                late.record(u64::try_from(message.store_timestamp - due).context("a message came early")?)?;
                first = first.min(message.store_timestamp);
                last = last.max(message.store_timestamp);
                offset += 1;
            }
        }
    }
    println!(
        "timers   {:>9} in {:>6} ms  {:>9.0} msg/s  late by: p50 {:>5} ms  p99 {:>5} ms  at most {:>5} ms",
        late.len(),
        last - first,
        late.len() as f64 * 1_000.0 / (last - first).max(1) as f64,
        late.value_at_quantile(0.50),
        late.value_at_quantile(0.99),
        late.max(),
    );
    Ok(())
}

fn unix_ms() -> anyhow::Result<u64> {
    Ok(u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis())?)
}

fn send(options: &Options, number: u64, first_ms: u64) -> RemotingCommand {
    let due_ms = first_ms + number * options.within_ms / options.messages;
    let mut text = String::new();
    properties::append(&mut text, properties::UNIQ_KEY, &format!("7F000001000A18B4AAC2{number:012X}"));
    properties::append(&mut text, properties::TIMER_DELIVER_MS, &due_ms.to_string());
    let header = SendMessageRequestHeader {
        producer_group: "BENCH_P".into(),
        topic: options.topic.as_str().into(),
        default_topic: "TBW102".into(),
        default_topic_queue_nums: QUEUES,
        queue_id: (number % QUEUES as u64) as i32,
        properties: Some(text.into()),
        ..SendMessageRequestHeader::default()
    };
    RemotingCommand::request_with(RequestCode::SendMessageV2, &header).with_body(vec![b'x'; options.size])
}

/// Pulls until there is something.
async fn pull(
    stream: &mut TcpStream,
    input: &mut BytesMut,
    topic: &str,
    queue_id: i32,
    queue_offset: i64,
) -> anyhow::Result<RemotingCommand> {
    let header = PullMessageRequestHeader {
        consumer_group: "BENCH_C".into(),
        topic: topic.into(),
        queue_id,
        queue_offset,
        max_msg_nums: 32,
        sys_flag: sys_flag::pull::SUBSCRIPTION,
        subscription: Some("*".into()),
        expression_type: Some("TAG".into()),
        ..PullMessageRequestHeader::default()
    };
    loop {
        let mut out = BytesMut::new();
        frame::encode(&RemotingCommand::request_with(RequestCode::PullMessage, &header), &mut out);
        stream.write_all_buf(&mut out).await?;
        let response = next_response(stream, input).await?;
        let _: PullMessageResponseHeader = response.header().context("the answer to a pull")?;
        if response.response_code() == Some(ResponseCode::Success) {
            return Ok(response);
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
