//! Parses the methods of an `#[entity]` block, and names the fix for each signature that core could not call.

use crate::{
    calls::{is_ctx, number_of, reference_in, result_of},
    table::is_unit,
    types::{arguments, is_named},
};
use quote::ToTokens;
use syn::{
    Attribute, Error, FnArg, Ident, ImplItem, ImplItemFn, ItemImpl, Meta, Pat, PatType, Receiver,
    ReceiverKind, Result, ReturnType, Signature, Type, Visibility, ext::IdentExt as _, parse_quote,
    visit_mut::VisitMut,
};

/// The methods that `Entities` has already, and that compete with those of the generated trait.
const RESERVED_NAMES: [&str; 3] = ["states", "clone", "into"];
const NOT_GENERIC: &str = "an entity's method cannot be generic: use concrete types";

#[derive(Clone, Copy, PartialEq)]
pub(super) enum MethodKind {
    Call(u16),
    Read,
    Wake,
    Activate,
}

/// A method that generated code calls. Its types name the entity in place of `Self`.
pub(super) struct Method {
    pub(super) kind: MethodKind,
    pub(super) name: Ident,
    pub(super) is_async: bool,
    pub(super) arg_names: Vec<Ident>,
    pub(super) arg_types: Vec<Type>,
    pub(super) takes_turn: bool,
    pub(super) reply: Type,
    /// Whether it wraps the reply in a `Result` whose error goes to core.
    pub(super) can_fail: bool,
    pub(super) docs: Vec<Attribute>,
    pub(super) cfgs: Vec<Attribute>,
    pub(super) vis: Visibility,
}

/// Parses the methods of the entity `of`, and removes the attributes that mark them.
pub(super) fn take_all(block: &mut ItemImpl, of: &Ident) -> Result<Vec<Method>> {
    let mut methods: Vec<Method> = Vec::new();
    for item in &mut block.items {
        let ImplItem::Fn(function) = item else { continue };
        let Some(kind) = take_kind(function)? else { continue };
        let method = Method::parse(function, kind, of)?;

        let why = match (kind, methods.iter().find(|other| other.kind == kind)) {
            (MethodKind::Call(_), Some(other)) => {
                format!("`{}` has this number already: give each call its own", other.name)
            }
            (MethodKind::Wake, Some(other)) => {
                format!("all timers run one method: let `{}` look at `cx.fired_timer()`", other.name)
            }
            (MethodKind::Call(_) | MethodKind::Read, _) if RESERVED_NAMES.contains(&&*method.label()) => {
                format!("`Entities::{}` would hide this method: rename it", method.name)
            }
            _ => {
                methods.push(method);
                continue;
            }
        };
        return refuse(method.name, &why);
    }

    if !methods.iter().any(|method| matches!(method.kind, MethodKind::Call(_))) {
        return refuse(of, "no method has `#[call(1)]`, so nothing could change this entity");
    }
    Ok(methods)
}

fn take_kind(function: &mut ImplItemFn) -> Result<Option<MethodKind>> {
    let mut found = None;
    for attribute in std::mem::take(&mut function.attrs) {
        let is_bare = matches!(attribute.meta, Meta::Path(_));
        let kind = match attribute.path().to_token_stream().to_string().as_str() {
            "call" => MethodKind::Call(number_of(&attribute, "call")?.base10_parse()?),
            "read" if is_bare => MethodKind::Read,
            "read" => return refuse(attribute, "a read has no number: write `#[read]`"),
            // A table's `#[wake]` needs a number, so one is accepted here too.
            "wake" if is_bare || number_of(&attribute, "wake").is_ok() => MethodKind::Wake,
            "wake" => return refuse(attribute, "write `#[wake]`, and set the time with `cx.wake_in`"),
            "update" | "ask" => return refuse(attribute, "in an entity, use `#[call(1)]` or `#[read]`"),
            _ => {
                function.attrs.push(attribute);
                continue;
            }
        };

        if found.replace(kind).is_some() {
            return refuse(attribute, "a method is a call, a read or a wake: keep one of its attributes");
        }
    }
    Ok(found.or((function.sig.ident == "activate").then_some(MethodKind::Activate)))
}

impl Method {
    fn parse(function: &ImplItemFn, kind: MethodKind, of: &Ident) -> Result<Self> {
        let mut sig = function.sig.clone();
        ReplaceSelf(of).visit_signature_mut(&mut sig);
        check_signature(&sig, kind)?;

        let (reply, can_fail) = reply_of(&sig, kind)?;
        let attributes =
            |name| function.attrs.iter().filter(|it| it.path().is_ident(name)).cloned().collect();
        let mut method = Self {
            kind,
            name: sig.ident,
            is_async: sig.asyncness.is_some(),
            arg_names: Vec::new(),
            arg_types: Vec::new(),
            takes_turn: false,
            reply,
            can_fail,
            docs: attributes("doc"),
            cfgs: attributes("cfg"),
            vis: function.vis.clone(),
        };

        let mut inputs = sig.inputs.into_iter().skip(1).peekable();
        while let Some(FnArg::Typed(arg)) = inputs.next() {
            if is_turn(&arg.ty) || is_ctx(&arg.ty) {
                check_turn(&arg, kind, inputs.peek().is_none())?;
                method.takes_turn = true;
            } else {
                method.arg_names.push(argument_name(&arg, kind)?);
                method.arg_types.push(*arg.ty);
            }
        }
        Ok(method)
    }

    /// The name without `r#`.
    pub(super) fn label(&self) -> String {
        self.name.unraw().to_string()
    }
}

fn check_signature(sig: &Signature, kind: MethodKind) -> Result<()> {
    if !sig.generics.params.is_empty() {
        return refuse(&sig.generics, NOT_GENERIC);
    }
    if kind == MethodKind::Read && sig.asyncness.is_some() {
        return refuse(sig.asyncness, "a `#[read]` cannot wait: remove `async`, or make it a `#[call(1)]`");
    }

    let may_change = matches!(kind, MethodKind::Call(_) | MethodKind::Wake);
    match sig.receiver() {
        Some(Receiver { kind: ReceiverKind::Reference(_, _, mutability), .. })
            if may_change || mutability.is_none() =>
        {
            Ok(())
        }
        _ if may_change => refuse(&sig.ident, "this method needs `&self` or `&mut self`"),
        _ => refuse(&sig.ident, "take `&self`: only a `#[call(1)]` or a `#[wake]` changes the state"),
    }
}

/// Returns the reply, and whether it was taken out of a `Result`.
fn reply_of(sig: &Signature, kind: MethodKind) -> Result<(Type, bool)> {
    let ReturnType::Type(_, output) = &sig.output else { return Ok((parse_quote! { () }, false)) };
    if let Some(reference) = reference_in(output) {
        return refuse(reference, "return an owned value, such as `String` in place of `&str`");
    }

    let success = match kind {
        MethodKind::Call(_) => ["BoxError", "Refusal"].into_iter().find_map(|it| result_of(output, Some(it))),
        MethodKind::Wake | MethodKind::Activate => result_of(output, None),
        MethodKind::Read => None,
    };
    let reply = success.as_ref().unwrap_or(output);
    if kind == MethodKind::Wake && !is_unit(reply) {
        return refuse(output, "a timer has no caller: return nothing, or `Result<(), BoxError>`");
    }
    Ok((reply.clone(), success.is_some()))
}

/// Whether `ty` is meant to be the turn. A plain `Turn` without arguments may be a type of the application.
fn is_turn(ty: &Type) -> bool {
    match ty {
        Type::Reference(by) => is_named(&by.elem, "Turn"),
        _ => is_named(ty, "Turn") && !arguments(ty).is_empty(),
    }
}

fn check_turn(arg: &PatType, kind: MethodKind, is_last: bool) -> Result<()> {
    if kind == MethodKind::Read {
        refuse(arg, "a `#[read]` has no turn: remove this parameter, or make the method a `#[call(1)]`")
    } else if !matches!(&*arg.ty, Type::Reference(by) if is_turn(&by.elem)) {
        refuse(&arg.ty, "an entity's context is its turn: write `&mut Turn<Self>`")
    } else if !is_last {
        refuse(arg, "the turn is the last parameter: move it to the end")
    } else {
        Ok(())
    }
}

fn argument_name(arg: &PatType, kind: MethodKind) -> Result<Ident> {
    if matches!(kind, MethodKind::Wake | MethodKind::Activate) {
        return refuse(
            arg,
            "core calls this method with no argument but the turn: keep this value in the state",
        );
    }
    if matches!(*arg.ty, Type::ImplTrait(_)) {
        return refuse(&arg.ty, NOT_GENERIC);
    }
    if let Some(reference) = reference_in(&arg.ty) {
        return refuse(reference, "take an owned value, such as `String` in place of `&str`");
    }

    match &*arg.pat {
        Pat::Ident(name) if name.ident == "key" => refuse(
            name,
            "callers pass the entity's key anyway, and `cx.key()` returns it: remove or rename this",
        ),
        Pat::Ident(name) => Ok(name.ident.clone()),
        pattern => refuse(pattern, "expected a plain name"),
    }
}

fn refuse<T>(place: impl ToTokens, why: &str) -> Result<T> {
    Err(Error::new_spanned(place, why))
}

/// Replaces `Self`, which would mean another type in a message or a client trait.
struct ReplaceSelf<'a>(&'a Ident);

impl VisitMut for ReplaceSelf<'_> {
    fn visit_ident_mut(&mut self, ident: &mut Ident) {
        if ident == "Self" {
            let span = ident.span();
            ident.clone_from(self.0);
            ident.set_span(span);
        }
    }
}
