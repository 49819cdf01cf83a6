//! Functions and arguments whose names could collide with identifiers in the expansion.

use ::idem::{Error, idempotent};

macro_rules! arguments {
    ($($name:ident)*) => {
        $(
            /// Returns its argument.
            ///
            /// # Errors
            ///
            /// Returns any error from idem.
            #[idempotent(key = $name)]
            pub async fn $name($name: &str) -> Result<String, Error> {
                Ok($name.to_owned())
            }
        )*

        #[cfg(test)]
        mod tests {
            // If the argument named `key` has the value "k1", the record's key must be "k1".
            #[::tokio::test]
            async fn each_key_is_the_callers_argument() {
                let each = async {
                    for value in ["k1", "k2", "k1"] {
                        $(assert_eq!(super::$name(value).await.unwrap(), value, stringify!($name));)*
                        assert_eq!(super::all(1, 2, (3, 4), 5, 6, 7).await.unwrap(), 21);
                    }
                };
                ::idem::with_engine(::idem::Engine::in_memory(), each).await;
            }
        }
    };
}

arguments! {
    key result conn pool redis ctx payload fingerprint lease token ttl idem future __idem r#type call body ret returns
    args name scope engine this rest core std here
}

/// Uses several of these names at once.
///
/// # Errors
///
/// Returns any error from idem.
#[expect(non_snake_case, reason = "it is to clash with a static")]
#[idempotent(key = (SITE, call, r#match))]
pub async fn all(SITE: u8, call: u8, (body, ret): (u8, u8), returns: u8, r#match: u8, _: u8) -> Result<u8, Error> {
    Ok(SITE + call + body + ret + returns + r#match)
}

/// Arguments with a leading underscore are still part of the fingerprint.
///
/// # Errors
///
/// Returns any error from idem.
#[idempotent(key = _id)]
pub async fn underscored(_id: u8, _unused: u8, __dunder: u8) -> Result<(), Error> {
    Ok(())
}
