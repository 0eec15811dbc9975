//! Former names that releases 0.1.0 and 0.2.0 exported. Each forwards to the current name, and keyval itself uses none of them.
//!
//! Each submodule is named after the module that exported its items.

#![allow(deprecated, missing_docs)]

pub mod streams {
    use std::io;

    use crate::io::streams::{DetachedStream, Stream};

    #[deprecated(note = "use `ActiveListener`")]
    pub use crate::io::streams::ActiveListener as Listening;

    #[deprecated(note = "use `DetachedStream`")]
    pub use crate::io::streams::DetachedStream as Parcel;

    impl Stream {
        #[deprecated(note = "use `detach`")]
        pub fn pack(self) -> io::Result<DetachedStream> {
            self.detach()
        }
    }

    impl DetachedStream {
        #[deprecated(note = "use `attach`")]
        pub fn unpack(self) -> io::Result<Stream> {
            self.attach()
        }
    }
}
