// Names that the generated lines use.

use std::fmt::Debug;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

struct Type<T: ?Sized>(std::marker::PhantomData<T>);

/// `of(&value).is::<T>()` compiles only if the value has type `T`. Unlike `let`, it allows no coercion.
fn of<T: ?Sized>(_: &T) -> Type<T> {
    Type(std::marker::PhantomData)
}

impl<T: ?Sized> Type<T> {
    fn is<Released: ?Sized>(self)
    where
        T: Same<Released>,
    {
    }
}

#[diagnostic::on_unimplemented(message = "the type was released as `{T}`, but is now `{Self}`")]
trait Same<T: ?Sized> {}

impl<T: ?Sized> Same<T> for T {}

/// Stands for a value whose type has no public path.
const fn any<T>() -> T {
    panic!("this crate is only type-checked")
}

fn send(_: impl Send) {}

fn sync(_: impl Sync) {}

fn unpin(_: impl Unpin) {}
