//! Says goodbye when a connection is dropped. The driver does not, and the server then logs an aborted connection.

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use mysql_async::Conn;

/// How long a frozen server may keep a dropped connection open.
const GOODBYE_TIME: Duration = Duration::from_secs(1);

/// A connection. It is `None` only while it is dropped.
pub(crate) struct Link(Option<Conn>);

impl Link {
    pub(super) fn new(connection: Conn) -> Self {
        Self(Some(connection))
    }

    /// Waits for the goodbye, which a program that is about to exit must do.
    pub(crate) async fn close(mut self) -> mysql_async::Result<()> {
        self.0.take().expect("it is not dropped").disconnect().await
    }
}

impl Deref for Link {
    type Target = Conn;

    fn deref(&self) -> &Conn {
        self.0.as_ref().expect("it is not dropped")
    }
}

impl DerefMut for Link {
    fn deref_mut(&mut self) -> &mut Conn {
        self.0.as_mut().expect("it is not dropped")
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        if let (Some(connection), Ok(runtime)) = (self.0.take(), tokio::runtime::Handle::try_current()) {
            runtime.spawn(async { tokio::time::timeout(GOODBYE_TIME, connection.disconnect()).await });
        }
    }
}
