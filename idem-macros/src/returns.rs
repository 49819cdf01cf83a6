//! Validates the function's return type.

use syn::visit::{self, Visit};
use syn::{Error, GenericArgument, PathArguments, PathSegment, Result, Type, TypeReference, parse_quote};

use crate::function::Function;

/// Returns the function's return type. The compiler checks that it is a suitable `Result`.
pub(crate) fn returns(function: &Function) -> Result<Type> {
    let Some(ty) = function.output() else {
        return Err(Error::new(
            function.sig.ident.span(),
            "an idempotent function must return a `Result` to report conflicts: write `-> Result<(), E>` with `E: \
             From<idem::Error>`",
        ));
    };
    // Reject a borrowed result here. The compiler's own error would point at the attribute, and only say that
    // `Deserialize` is "not general enough".
    if let Some(ok_type) = first_type_argument(ty) {
        let mut borrows = Borrows(None);
        borrows.visit_type(ok_type);
        if let Some(reference) = borrows.0 {
            return Err(Error::new(
                reference.and_token.span,
                format!("a stored result must own its data: return {}", suggest_owned(&reference.elem)),
            ));
        }
    }
    let mut ty = ty.clone();
    infer_opaque(&mut ty);
    Ok(ty)
}

/// Returns the `T` of `Result<T, E>`, or of a similar alias.
fn first_type_argument(ty: &Type) -> Option<&Type> {
    match ty {
        Type::Group(group) => first_type_argument(&group.elem),
        Type::Paren(paren) => first_type_argument(&paren.elem),
        Type::Path(path) => match &path.path.segments.last()?.arguments {
            PathArguments::AngleBracketed(list) => list.args.iter().find_map(|argument| match argument {
                GenericArgument::Type(ty) => Some(ty),
                _ => None,
            }),
            _ => None,
        },
        _ => None,
    }
}

/// Finds the first reference in a type.
struct Borrows<'ast>(Option<&'ast TypeReference>);

impl<'ast> Visit<'ast> for Borrows<'ast> {
    fn visit_type_reference(&mut self, reference: &'ast TypeReference) {
        self.0.get_or_insert(reference);
    }

    fn visit_path_segment(&mut self, segment: &'ast PathSegment) {
        // `PhantomData` stores no value, so a reference inside it is harmless.
        if segment.ident != "PhantomData" {
            visit::visit_path_segment(self, segment);
        }
    }
}

/// Suggests an owned replacement for a reference to `ty`.
fn suggest_owned(ty: &Type) -> String {
    match ty {
        Type::Path(path) if path.path.is_ident("str") => "`String`".to_owned(),
        Type::Slice(_) => "a `Vec`".to_owned(),
        _ => "the value itself".to_owned(),
    }
}

/// Replaces each `impl Trait` with `_`, because `impl Trait` is not allowed in a function body.
fn infer_opaque(ty: &mut Type) {
    match ty {
        Type::ImplTrait(_) => *ty = parse_quote!(_),
        Type::Group(group) => infer_opaque(&mut group.elem),
        Type::Paren(paren) => infer_opaque(&mut paren.elem),
        Type::Tuple(tuple) => tuple.elems.iter_mut().for_each(infer_opaque),
        Type::Path(path) => {
            for segment in &mut path.path.segments {
                let PathArguments::AngleBracketed(list) = &mut segment.arguments else { continue };
                for argument in &mut list.args {
                    if let GenericArgument::Type(ty) = argument {
                        infer_opaque(ty);
                    }
                }
            }
        }
        _ => {}
    }
}
