"""Prints rustdoc's types, bounds and generics as Rust source."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

from .names import Names
from .output import InexpressibleError
from .rustdoc import Crate, Item, Json, Workspace, tagged


def angled(parts: Iterable[str]) -> str:
    """Writes a generic list. Rust requires lifetimes first."""
    ordered = sorted(parts, key=lambda part: not part.startswith("'"))
    return f"<{', '.join(ordered)}>" if ordered else ""


@dataclass(frozen=True)
class Generics:
    parameters: tuple[str, ...] = ()
    predicates: tuple[str, ...] = ()

    def __add__(self, other: Generics) -> Generics:
        return Generics(self.parameters + other.parameters, self.predicates + other.predicates)

    @property
    def names(self) -> list[str]:
        return [parameter.removeprefix("const ").partition(":")[0] for parameter in self.parameters]

    @property
    def where(self) -> str:
        return f" where {', '.join(self.predicates)}" if self.predicates else ""

    def function(self, inputs: str, body: str, result: str = "", name: str = "f") -> str:
        arrow = f" -> {result}" if result else ""
        return f"fn {name}{angled(self.parameters)}({inputs}){arrow}{self.where} {{ {body} }}"


@dataclass(frozen=True)
class Printer:
    workspace: Workspace
    names: Names
    crate: Crate
    # Replacements for `Self`, generic parameters and the elided lifetime `'_`.
    bindings: Mapping[str, str] = field(default_factory=dict)
    # Whether a type without a public path is printed as `_` instead of raising an error.
    infers: bool = False

    def bind(self, name: str, value: str) -> Printer:
        return replace(self, bindings={**self.bindings, name: value})

    def inferred(self, value: Json) -> str:
        """Prints a type for use in a function body."""
        return replace(self, infers=True).type(value)

    def type(self, value: Json) -> str:
        try:
            return self._type(*tagged(value))
        except InexpressibleError:
            if self.infers:
                return "_"
            raise

    def _type(self, kind: str, inner: Json) -> str:
        match kind:
            case "primitive":
                return "!" if inner == "never" else str(inner)
            case "generic":
                return self._name(inner)
            case "resolved_path":
                return self.path(inner)
            case "tuple":
                return f"({', '.join(map(self.type, inner))}{',' if len(inner) == 1 else ''})"
            case "slice":
                return f"[{self.type(inner)}]"
            case "array":
                return f"[{self.type(inner['type'])}; {inner['len']}]"
            case "borrowed_ref":
                lifetime = self._name(inner["lifetime"] or "'_")
                prefix = "&" if lifetime == "'_" else f"&{lifetime} "
                return prefix + ("mut " if inner["is_mutable"] else "") + self._pointee(inner["type"])
            case "raw_pointer":
                return ("*mut " if inner["is_mutable"] else "*const ") + self._pointee(inner["type"])
            case "impl_trait" if not self.infers:
                return f"impl {self.bounds(inner)}"
            case "dyn_trait":
                bounds = [self._binder(bound) + self.path(bound["trait"]) for bound in inner["traits"]]
                if inner["lifetime"]:
                    bounds.append(self._name(inner["lifetime"]))
                return f"dyn {' + '.join(bounds)}"
            case "function_pointer":
                inputs = [value for _, value in inner["sig"]["inputs"]]
                return f"{self._binder(inner)}fn{self._call(inputs, inner['sig']['output'])}"
            case "qualified_path":
                owner = self.type(inner["self_type"])
                if inner["trait"] and inner["trait"]["path"]:
                    owner = f"<{owner} as {self.path(inner['trait'])}>"
                return f"{owner}::{inner['name']}{self._arguments(inner['args'])}"
        raise InexpressibleError(f"unsupported kind of type `{kind}`")

    def path(self, path: Json, constraints: Iterable[str] = ()) -> str:
        target = self.workspace.resolve(self.crate, path["id"])
        if target in self.names:
            return self.names[target] + self._arguments(path["args"], constraints)
        if isinstance(target, Item) and target.kind == "type_alias":
            return self._expand(target, path["args"])
        raise InexpressibleError(f"`{self.crate.definitions[path['id']].path}` has no public path")

    def bounds(self, bounds: Json) -> str:
        return " + ".join(self._bound(*tagged(bound)) for bound in bounds)

    def generics(self, generics: Json) -> Generics:
        parameters = []
        for parameter in generics["params"]:
            kind, inner = tagged(parameter["kind"])
            if kind == "const":
                parameters.append(f"const {parameter['name']}: {self.type(inner['type'])}")
            elif not inner.get("is_synthetic"):
                bounds = self.bounds(inner["bounds"]) if kind == "type" else " + ".join(inner["outlives"])
                parameters.append(parameter["name"] + (f": {bounds}" if bounds else ""))
        predicates = [self._predicate(*tagged(predicate)) for predicate in generics["where_predicates"]]
        return Generics(tuple(parameters), tuple(predicates))

    def _name(self, name: str) -> str:
        return self.bindings.get(name, name)

    def _pointee(self, value: Json) -> str:
        text = self.type(value)
        return f"({text})" if text.startswith(("dyn ", "impl ")) and " + " in text else text

    def _binder(self, owner: Json) -> str:
        lifetimes = [parameter["name"] for parameter in owner["generic_params"]]
        return f"for{angled(lifetimes)} " if lifetimes else ""

    def _call(self, inputs: Json, result: Json) -> str:
        # `Fn(&T)` and `fn(&T)` have their own elided lifetimes.
        inner = self.bind("'_", "'_")
        return f"({', '.join(map(inner.type, inputs))})" + (f" -> {inner.type(result)}" if result else "")

    def _expand(self, alias: Item, arguments: Json) -> str:
        names = [parameter["name"] for parameter in alias.inner["generics"]["params"]]
        values = map(self._argument, arguments["angle_bracketed"]["args"] if arguments else [])
        bindings = dict(zip(names, values, strict=False))
        return replace(self, crate=alias.crate, bindings=bindings).type(alias.inner["type"])

    def _arguments(self, arguments: Json, constraints: Iterable[str] = ()) -> str:
        if not arguments:
            return angled(constraints)
        kind, inner = tagged(arguments)
        if kind == "parenthesized":
            return self._call(inner["inputs"], inner["output"])
        written = [*map(self._argument, inner["args"]), *map(self._constraint, inner["constraints"])]
        return angled([*written, *constraints])

    def _argument(self, argument: Json) -> str:
        kind, inner = tagged(argument)
        if kind == "type":
            return self.type(inner)
        return self._name(inner if kind == "lifetime" else inner["expr"])

    def _constraint(self, constraint: Json) -> str:
        kind, inner = tagged(constraint["binding"])
        if kind == "equality":
            return f"{constraint['name']} = {self._argument(inner)}"
        return f"{constraint['name']}: {self.bounds(inner)}"

    def _bound(self, kind: str, inner: Json) -> str:
        if kind == "outlives":
            return self._name(inner)
        if kind == "use":
            return f"use<{', '.join(self._name(name) for _, name in map(tagged, inner))}>"
        return self._binder(inner) + ("?" if inner["modifier"] == "maybe" else "") + self.path(inner["trait"])

    def _predicate(self, kind: str, inner: Json) -> str:
        if kind == "bound_predicate":
            return f"{self._binder(inner)}{self.type(inner['type'])}: {self.bounds(inner['bounds'])}"
        if kind == "lifetime_predicate":
            return f"{inner['lifetime']}: {' + '.join(inner['outlives'])}"
        raise InexpressibleError(f"unsupported kind of predicate `{kind}`")
