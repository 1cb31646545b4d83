//! `etcdctl snapshot save`. What it saves is a backup of kvraft, for `kvnode restore`.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use backup::Writer;
use clerk::internal::{BackupPage, requests};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::mpsc;
use tonic::Code;

use super::Messages;
use crate::buffers::Buffered;
use crate::errors::{Error, Result};
use crate::messages::SnapshotResponse;
use crate::users::Caller;

pub(crate) fn snapshot(
    caller: Caller,
    mut requests: Messages<()>,
) -> Messages<Buffered<SnapshotResponse>> {
    // Its parts need no share, since there are only few snapshots at a time.
    let buffer = Arc::new(caller.reply_buffer());
    let (parts, mut sent) = mpsc::channel(1);
    // A task of its own, so that a client that stops reading times out and frees its permit.
    let task = tokio::spawn(async move {
        requests.try_next().await?;
        send(&caller, parts).await
    });
    let end = stream::once(async { task.await.unwrap_or(Err(Error::TimedOut)) });
    let parts = stream::poll_fn(move |context| sent.poll_recv(context)).map(Ok).chain(end);
    parts
        .try_filter(|part| std::future::ready(!part.blob.is_empty()))
        .map_ok(move |part| Buffered { value: part, buffer: buffer.clone() })
        .boxed()
}

/// Reads a backup from the cluster, sends all its parts but the last, and returns the last.
async fn send(caller: &Caller, parts: mpsc::Sender<SnapshotResponse>) -> Result<SnapshotResponse> {
    let gateway = &caller.gateway;
    let _slot = gateway.snapshots.try_acquire().map_err(|_| Error::TooManyRequests)?;
    let header = gateway.header(caller.revision().await?);
    // A node keeps one backup for each connection, until that is closed.
    let clerk = gateway.connect(caller.settings.clone())?;
    let BackupPage { mut part, mut next } = clerk.execute(requests::backup()).await?;
    let cluster_id = gateway.node.borrow().as_ref().ok_or(Error::NoLeader)?.cluster_id;
    let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis().try_into().unwrap_or(0);
    let mut writer = Writer::new(cluster_id, part.position, now_ms, part.time_ms);
    let unusable = |why| Error::Other(Code::Internal, format!("kvetcd: unusable backup: {why}"));
    let mut remaining_bytes = part.total_len;
    loop {
        let mut blob = Vec::new();
        writer.push(&part.records, &mut blob).map_err(unusable)?;
        let Some(request) = next else {
            let len = writer.finish(&mut blob).map_err(unusable)?.bytes;
            blob.extend(backup::padding(len));
            return Ok(SnapshotResponse { header, remaining_bytes: 0, blob });
        };
        // It is an estimate, but clients take 0 for the end.
        remaining_bytes = remaining_bytes.saturating_sub(blob.len() as u64).max(1);
        let response = SnapshotResponse { header: header.clone(), remaining_bytes, blob };
        let sent = parts.send_timeout(response, gateway.options.client_timeout).await;
        sent.map_err(|_| Error::TimedOut)?;
        BackupPage { part, next } = clerk.execute(request).await?;
    }
}
