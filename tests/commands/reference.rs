//! Runs the scripts on a real Valkey.

use bytes::Bytes;
use keyval_messages::client::Reply;

use super::resp::{Value, parse};
use super::speaker::Speaker;
use super::valkey::Valkey;

impl Speaker for Valkey {
    fn call(&mut self, words: &[Bytes]) -> Reply {
        to_reply(&self.connection.pipeline(&[words.iter().map(|word| word.to_vec()).collect()])[0])
    }
}

fn to_reply(value: &Value) -> Reply {
    let text = String::from_utf8_lossy(value.bytes()).into_owned();
    let items = || value.items().iter().map(to_reply);
    match value {
        Value::Null(_) => Reply::Null,
        Value::Scalar(b'+', _) => Reply::Simple(text.into()),
        Value::Scalar(b'-', _) => Reply::error(text),
        Value::Scalar(b':', digits) => Reply::Integer(parse(digits).expect("an integer")),
        Value::Scalar(b',', digits) => Reply::Double(parse(digits).expect("a double")),
        Value::Scalar(b'$', bytes) => Reply::bulk(bytes.clone()),
        Value::List(b'*', _) => Reply::Array(items().collect()),
        Value::List(b'~', _) => Reply::Set(items().collect()),
        Value::List(b'%', _) => Reply::Map(items().step_by(2).zip(items().skip(1).step_by(2)).collect()),
        _ => panic!("no script expects {value:?}"),
    }
}
