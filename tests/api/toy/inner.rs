//! The items that the self-test changes.
#![allow(dead_code)]

pub const LIMIT: u16 = 1;

pub type Id = u64;

#[derive(Clone)]
pub struct Point {
    pub x: i32,
}

#[non_exhaustive]
pub struct Options {
    pub name: &'static str,
}

pub enum Shape {
    Empty,
    Circle { radius: u8 },
}

pub struct Handle(std::sync::Arc<u8>);

pub struct Wrapper<'a, T = u8>(&'a [T], ());

impl<T> Wrapper<'_, T> {
    pub fn find(&self, _name: &str) -> Option<&T> {
        None
    }
}

pub trait Sink: Send {
    type Item: Copy;

    fn put(&mut self, item: Self::Item);

    fn flush(&self) {}

    #[doc(hidden)]
    fn dump(&self) {}
}

#[doc(hidden)]
pub fn hidden(_count: u32) {}

#[doc(hidden)]
pub struct Hidden(Vec<u8>);

#[doc(hidden)]
pub mod internals {
    pub struct Engine;

    impl Engine {
        pub fn start(&self) {}
    }

    pub fn tune() {}
}

pub struct Report {
    pub total: u8,
    #[doc(hidden)]
    pub detail: u8,
}

impl Report {
    #[doc(hidden)]
    pub fn reset(&self) {}
}

#[doc(hidden)]
impl Report {
    pub fn merge(&self) {}
}

pub enum Request {
    Read,
    #[doc(hidden)]
    Inspect,
}

pub const fn constant() {}

pub fn generic<T: Default>(_value: T, _name: impl Into<String>) {}

pub fn opaque() -> impl ExactSizeIterator<Item = u8> {
    0..1
}

pub async fn wait() {
    let _held = Box::new(0);
    std::future::ready(()).await;
}

mod private {
    pub struct Token;
}

pub fn token() -> Option<private::Token> {
    None
}

#[macro_export]
macro_rules! twice {
    ($value:expr) => {
        $value * 2
    };
}
