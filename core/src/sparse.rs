//! State that an idle connection does not use. It takes one pointer until it is first changed.

use crate::field::{Field, Sink, Source};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

/// A type whose default value exists as a constant.
pub(crate) trait Empty: Default + 'static {
    const EMPTY: &'static Self;
}

impl<T: 'static> Empty for Vec<T> {
    const EMPTY: &'static Self = &Vec::new();
}

impl<T: 'static> Empty for VecDeque<T> {
    const EMPTY: &'static Self = &VecDeque::new();
}

impl<K: 'static, V: 'static> Empty for BTreeMap<K, V> {
    const EMPTY: &'static Self = &BTreeMap::new();
}

impl<T: 'static> Empty for Option<T> {
    const EMPTY: &'static Self = &None;
}

/// A `T` that is allocated at the first mutable access. It is recorded like a plain `T`.
#[derive(Debug, Default)]
pub(crate) struct Sparse<T>(Option<Box<T>>);

impl<T> Sparse<T> {
    /// Mutable access for a change that would leave an empty value as it is.
    #[inline]
    pub fn if_allocated(&mut self) -> Option<&mut T> {
        self.0.as_deref_mut()
    }

    /// The size of the allocation, without the memory that the value owns.
    pub fn boxed_bytes(&self) -> usize {
        self.0.as_deref().map_or(0, size_of_val)
    }
}

impl<T: Empty + PartialEq> Sparse<T> {
    /// Sets the value. It allocates only if that changes it.
    #[inline]
    pub fn assign(&mut self, value: T) {
        if **self != value {
            **self = value;
        }
    }
}

impl<T> From<T> for Sparse<T> {
    fn from(value: T) -> Self {
        Sparse(Some(Box::new(value)))
    }
}

impl<T: Empty> core::ops::Deref for Sparse<T> {
    type Target = T;
    #[inline]
    fn deref(&self) -> &T {
        self.0.as_deref().unwrap_or(T::EMPTY)
    }
}

impl<T: Empty> core::ops::DerefMut for Sparse<T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        self.0.get_or_insert_default()
    }
}

impl<T: Empty + Field> Field for Sparse<T> {
    fn put(&self, out: &mut Sink) {
        self.0.put(out);
    }
    fn take(from: &mut Source<'_>) -> Option<Self> {
        Field::take(from).map(Sparse)
    }
}
