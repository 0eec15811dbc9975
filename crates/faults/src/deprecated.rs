//! Former names that releases 0.1.0 and 0.2.0 exported. Each forwards to the current name, and keyval itself uses none of them.
//!
//! Each submodule is named after the module that exported its items.

#![allow(deprecated, missing_docs)]

mod planted {
    use crate::planted::Bug;

    impl Bug {
        #[deprecated(note = "use `description`")]
        pub const fn wrong(self) -> &'static str {
            self.description()
        }
    }
}

pub mod sites {
    use crate::sites::SiteState;

    #[deprecated(note = "use `SiteState`")]
    pub type Luck = SiteState;

    impl SiteState {
        #[deprecated(note = "use `from_seed`")]
        pub fn of(seed: u64) -> Self {
            Self::from_seed(seed)
        }

        #[deprecated(note = "use `disable_all`")]
        pub fn calm(&mut self) {
            self.disable_all()
        }
    }
}
