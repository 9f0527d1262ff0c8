//! The fields of etcd's API that we use (package `etcdserverpb`, versions 3.4 and later).
//!
//! The crate etcd-client needs protoc and chooses members and TLS in its own way, which is not worth it for a few
//! calls.

use bytes::Bytes;

/// Values of `Compare::target`. The default result is EQUAL.
const TARGET_REVISION: i32 = 2;
const TARGET_VALUE: i32 = 3;

#[derive(Clone, prost::Message)]
pub(crate) struct Header {
    #[prost(int64, tag = "3")]
    pub(crate) revision: i64,
}

#[derive(Clone, prost::Message)]
pub(crate) struct KeyValue {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) key: Bytes,
    #[prost(int64, tag = "3")]
    pub(crate) mod_revision: i64,
    #[prost(bytes = "bytes", tag = "5")]
    pub(crate) value: Bytes,
}

#[derive(Clone, prost::Message)]
pub(crate) struct Range {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) end: Bytes,
}

#[derive(Clone, prost::Message)]
pub(crate) struct Ranged {
    #[prost(message, repeated, tag = "2")]
    pub(crate) values: Vec<KeyValue>,
}

#[derive(Clone, prost::Message)]
pub(crate) struct Put {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) value: Bytes,
}

#[derive(Clone, prost::Message)]
pub(crate) struct Compare {
    #[prost(int32, tag = "2")]
    pub(crate) target: i32,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) key: Bytes,
    #[prost(int64, optional, tag = "6")]
    pub(crate) mod_revision: Option<i64>,
    #[prost(bytes = "bytes", optional, tag = "7")]
    pub(crate) value: Option<Bytes>,
}

#[derive(Clone, prost::Message)]
pub(crate) struct Operation {
    #[prost(message, optional, tag = "1")]
    pub(crate) range: Option<Range>,
    #[prost(message, optional, tag = "2")]
    pub(crate) put: Option<Put>,
    #[prost(message, optional, tag = "3")]
    pub(crate) delete: Option<Range>,
}

#[derive(Clone, prost::Message)]
pub(crate) struct Outcome {
    #[prost(message, optional, tag = "1")]
    pub(crate) ranged: Option<Ranged>,
}

#[derive(Clone, prost::Message)]
pub(crate) struct Transaction {
    #[prost(message, repeated, tag = "1")]
    pub(crate) compare: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) success: Vec<Operation>,
    #[prost(message, repeated, tag = "3")]
    pub(crate) failure: Vec<Operation>,
}

#[derive(Clone, prost::Message)]
pub(crate) struct Transacted {
    #[prost(message, optional, tag = "1")]
    pub(crate) header: Option<Header>,
    #[prost(message, repeated, tag = "3")]
    pub(crate) outcomes: Vec<Outcome>,
}

#[derive(Clone, prost::Message)]
pub(crate) struct Compaction {
    #[prost(int64, tag = "1")]
    pub(crate) revision: i64,
}

#[derive(Clone, prost::Message)]
pub(crate) struct Login {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(string, tag = "2")]
    pub(crate) password: String,
}

#[derive(Clone, prost::Message)]
pub(crate) struct LoggedIn {
    #[prost(string, tag = "2")]
    pub(crate) token: String,
}

/// The answer to Maintenance.Status.
#[derive(Clone, prost::Message)]
pub(crate) struct Size {
    #[prost(uint64, tag = "3")]
    pub(crate) bytes: u64,
    /// Includes the alarms of all members.
    #[prost(string, repeated, tag = "8")]
    pub(crate) errors: Vec<String>,
    #[prost(uint64, tag = "9")]
    pub(crate) used_bytes: u64,
    /// 0 before etcd 3.6.
    #[prost(int64, tag = "12")]
    pub(crate) quota_bytes: i64,
}

#[derive(Clone, prost::Message)]
pub(crate) struct Grant {
    #[prost(int64, tag = "1")]
    pub(crate) seconds: i64,
    #[prost(int64, tag = "2")]
    pub(crate) id: i64,
}

/// The request of LeaseKeepAlive and LeaseTimeToLive.
#[derive(Clone, prost::Message)]
pub(crate) struct LeaseId {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
}

/// Their answer. For a lease that does not exist, the first gives 0 and the second -1.
#[derive(Clone, prost::Message)]
pub(crate) struct Remaining {
    #[prost(int64, tag = "3")]
    pub(crate) seconds: i64,
}

impl Compare {
    pub(crate) fn has_value(key: Bytes, value: Bytes) -> Self {
        Self {
            target: TARGET_VALUE,
            key,
            value: Some(value),
            mod_revision: None,
        }
    }

    /// A key that does not exist has the revision 0.
    pub(crate) fn has_revision(key: Bytes, revision: i64) -> Self {
        Self {
            target: TARGET_REVISION,
            key,
            value: None,
            mod_revision: Some(revision),
        }
    }
}

impl Operation {
    pub(crate) fn range(key: Bytes, end: Bytes) -> Self {
        Self {
            range: Some(Range { key, end }),
            ..Self::default()
        }
    }

    pub(crate) fn put(key: Bytes, value: Bytes) -> Self {
        Self {
            put: Some(Put { key, value }),
            ..Self::default()
        }
    }

    /// With an empty `end`, only this key.
    pub(crate) fn delete(key: Bytes, end: Bytes) -> Self {
        Self {
            delete: Some(Range { key, end }),
            ..Self::default()
        }
    }
}
