//! An exhaustive search of an abstract model of the guards T1 to T14. The simulator tests the code that implements them.

mod exhaustive;
mod model;
