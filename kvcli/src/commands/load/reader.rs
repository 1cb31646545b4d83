//! Reads the input on a thread of its own, so that waiting for it never delays the handling of
//! replies.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};

use nix::sys::eventfd::{EfdFlags, EventFd};

use super::record::Record;
use super::source::Source;

/// The maximum number of records in one message.
const RECORDS_MAX: usize = 2048;
/// The size of keys and values from which on a message is sent, in bytes.
const FULL_LEN: usize = 1 << 20;
/// The maximum number of messages that the reader thread queues.
const MESSAGES_MAX: usize = 2;

/// A message from the reader thread to the event loop.
#[derive(Debug)]
pub(super) enum Message {
    Records(Vec<Record>),
    /// A warning about the input, for example about data that will not be loaded.
    Warning(String),
    /// The end of the input, or the reason why it cannot be read any further. The last message.
    End(io::Result<()>),
}

/// A handle to the thread that reads and parses the input of `load`.
pub(super) struct Reader {
    messages: Receiver<Message>,
    /// An eventfd that wakes the event loop when the reader thread has queued a message.
    pub(super) ready: Arc<EventFd>,
}

impl Reader {
    /// Starts the thread that reads `file`.
    pub(super) fn start(file: File, source: Source) -> io::Result<Reader> {
        let ready = Arc::new(EventFd::from_flags(EfdFlags::EFD_NONBLOCK | EfdFlags::EFD_CLOEXEC)?);
        let (sender, messages) = sync_channel(MESSAGES_MAX);
        let outbox = Outbox { records: Vec::new(), len: 0, sender, ready: Arc::clone(&ready) };
        std::thread::Builder::new().name("lines".into()).spawn(move || {
            let outbox = Rc::new(RefCell::new(outbox));
            let end = read(file, &source, &outbox);
            let mut outbox = outbox.borrow_mut();
            let _ = outbox.flush().and_then(|()| outbox.send(Message::End(end))); // nobody waits
        })?;
        Ok(Reader { messages, ready })
    }

    /// Waits for the next message.
    pub(super) fn wait(&self) -> Message {
        self.messages.recv().unwrap_or_else(|_| Message::End(Err(ErrorKind::BrokenPipe.into())))
    }

    /// Returns the next message without waiting. This resets the eventfd, so wait for that only
    /// after `None`.
    pub(super) fn next(&self) -> Option<Message> {
        let _ = self.ready.read(); // resets the eventfd, and fails if it was not set
        match self.messages.try_recv() {
            Ok(message) => Some(message),
            Err(TryRecvError::Empty) => None,
            // the thread has ended without a last message
            Err(TryRecvError::Disconnected) => {
                Some(Message::End(Err(ErrorKind::BrokenPipe.into())))
            }
        }
    }
}

fn read(file: File, source: &Source, outbox: &Rc<RefCell<Outbox>>) -> io::Result<()> {
    let pipe = Pipe { file: file.try_clone()?, outbox: Rc::clone(outbox) };
    let mut warnings = Vec::new();
    let records = source.open(file, pipe, &mut warnings)?;
    for warning in warnings {
        outbox.borrow().send(Message::Warning(warning))?;
    }
    for record in records {
        outbox.borrow_mut().push(record?)?;
    }
    Ok(())
}

/// Collects records into messages. Its methods fail once the event loop has ended.
struct Outbox {
    records: Vec<Record>,
    /// The size of their keys and values, in bytes.
    len: usize,
    sender: SyncSender<Message>,
    ready: Arc<EventFd>,
}

impl Outbox {
    fn push(&mut self, record: Record) -> io::Result<()> {
        self.len += record.pair.as_ref().map_or(0, |pair| pair.key.len() + pair.value.len());
        self.records.push(record);
        if self.records.len() == RECORDS_MAX || self.len >= FULL_LEN {
            self.flush()
        } else {
            Ok(())
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.len = 0;
        match std::mem::take(&mut self.records) {
            records if records.is_empty() => Ok(()),
            records => self.send(Message::Records(records)),
        }
    }

    fn send(&self, message: Message) -> io::Result<()> {
        self.sender.send(message).map_err(|_| ErrorKind::BrokenPipe)?;
        let _ = self.ready.write(1); // if its counter is full, it is readable anyway
        Ok(())
    }
}

/// A reader that passes on all records so far before it waits for more input, because a person may
/// type the lines one by one.
struct Pipe {
    file: File,
    outbox: Rc<RefCell<Outbox>>,
}

impl Read for Pipe {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.outbox.borrow_mut().flush()?;
        self.file.read(buffer)
    }
}
