//! Splits a long loop over independent cases into tests that can run in parallel.

const PARTS: usize = 4;

/// The index of one part of a split test.
#[derive(Clone, Copy)]
pub struct Part(pub usize);

impl Part {
    /// Returns this part's cases. Each case belongs to exactly one part.
    pub fn of<T>(self, cases: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
        cases.into_iter().skip(self.0).step_by(PARTS)
    }
}

/// Declares one test for each [`Part`] of the function `$test`, in a module of the same name.
macro_rules! test_in_parts {
    ($test:ident) => {
        mod $test {
            #[test]
            fn part_0() {
                super::$test($crate::parts::Part(0));
            }

            #[test]
            fn part_1() {
                super::$test($crate::parts::Part(1));
            }

            #[test]
            fn part_2() {
                super::$test($crate::parts::Part(2));
            }

            #[test]
            fn part_3() {
                super::$test($crate::parts::Part(3));
            }
        }
    };
}

pub(crate) use test_in_parts;
