"""Matches arguments to the parameters of a function, and converts them to and from JSON."""

from __future__ import annotations

import functools
import inspect
import sys
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from inspect import Parameter
from typing import Any, NamedTuple

from .._log import warn_once
from . import json as _json
from . import results as _results
from .typed import Codec, UnsupportedType

_VARIADIC = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)
_INJECTED_HINT = "if a decorator supplies arguments, name them in injected=[...]"

# Bounds the cached combinations of argument count and keywords for one function.
_BINDINGS_MAX = 64

Arguments = tuple[list[Any], dict[str, Any]]


class _Binding(NamedTuple):
    """The parameter that receives each argument, or None if a decorator hides it."""

    positional: Sequence[str | None]
    keywords: Mapping[str, str | None]
    is_guess: bool = False
    """True if the call would also be valid with a first argument from a decorator."""


class Signature:
    """The parameters and the result of a task. Invalid values raise `TypeError`.

    With `piped`, `args` lacks the first argument, which the previous step provides.
    """

    def __init__(
        self,
        name: str,
        function: Callable[..., Any],
        typed: bool,
        injected: Collection[str] | None = None,
        *,
        takes_context: bool = False,
    ) -> None:
        self._name = name
        self._function = function
        self._typed = typed
        declared = parameters_of(function)
        injected = [injected] if isinstance(injected, str) else injected
        if unknown := set(injected or ()) - declared.parameters.keys():
            raise ValueError(f"invalid injected {min(unknown)!r}: {name} has no such parameter")
        self._supplied = {*(injected or ()), *(["context"] if takes_context else [])}
        self._declared = _without(declared, self._supplied)
        self._parameters = self._declared.parameters
        # `functools.wraps` reports the parameters of the inner function, which the wrapper may not have.
        self._is_uncertain = hasattr(function, "__wrapped__") and injected is None
        self._bind = functools.lru_cache(_BINDINGS_MAX)(self._match)
        # Annotations are resolved on first use, because they can refer to later definitions.
        self._codecs = functools.cache(self._resolve)
        self.names = [p.name for p in self._parameters.values() if p.kind not in _VARIADIC]
        """The parameters that templates can refer to."""

    def encode(self, args: Sequence[Any], kwargs: Mapping[str, Any], piped: bool = False) -> Arguments:
        if not self._typed:
            self._bind(len(args) + piped, *kwargs)
            if _json.are_valid(args) and (not kwargs or _json.are_valid(kwargs.values())):
                return list(args), dict(kwargs)
        elif piped and self._bind(len(args) + 1, *kwargs).positional[0] is None:
            raise TypeError(f"cannot find the piped parameter of {self._name}: {_INJECTED_HINT}")
        try:
            return self._convert(self._encode, args, kwargs, piped)
        except TypeError as error:
            if self._typed and self._is_uncertain and "injected=" not in str(error):
                raise TypeError(f"{error} ({_INJECTED_HINT})") from None
            raise

    def decode(self, args: list[Any], kwargs: dict[str, Any], piped: bool = False) -> Arguments:
        return self._convert(self._decode, args, kwargs, piped) if self._typed else (args, kwargs)

    def check(self, args: list[Any], kwargs: dict[str, Any], piped: bool) -> None:
        """Rejects the arguments that `decode` or a call of the function would reject."""
        self._bind(len(args) + piped, *kwargs)
        self.decode(args, kwargs, piped)

    def select(
        self, names: Collection[str], args: Sequence[Any], kwargs: Mapping[str, Any], piped: bool = False
    ) -> dict[str, Any]:
        """Returns the encoded arguments or defaults of `names`, except for a piped one."""
        if not names:
            return {}
        positional, keywords, is_guess = self._bind(len(args) + piped, *kwargs)
        if is_guess:
            if self._typed:
                raise TypeError(self._ambiguity())
            # Version 0.3 accepted such calls, and most decorators insert nothing.
            warn_once(self._ambiguity())
        given = dict(zip(positional[piped:], args, strict=True))
        given.update((keywords[keyword], value) for keyword, value in kwargs.items())
        selected = {}
        for name in names:
            if name in given:
                selected[name] = given[name]
            elif name not in positional:
                default = self._parameters[name].default
                if default is Parameter.empty or None in positional:
                    raise TypeError(f"a key of {self._name} needs the argument {name!r}: {_INJECTED_HINT}")
                selected[name] = self._encode(name, default)
        return selected

    def encode_result(self, value: object) -> str | None:
        if value is None:
            return None
        if self._typed and (codec := self._codec("return")):
            try:
                value = codec.encode(value)
            except Exception as error:  # noqa: BLE001 - a validator must not fail finished work
                warn_once(str(error))
        return _results.encode(value, f"the result of {self._name}")

    def encode_valid_result(self, value: object) -> str | None:
        """Like `encode_result`, but rejects a result that `decode_result` would reject."""
        text = self.encode_result(value)
        try:
            self.decode_result(_results.decode(text))
        except TypeError:
            raise
        except Exception as error:  # noqa: BLE001 - the application defines validators
            raise TypeError(f"a validator of {self._subject('return')} raised {error!r}") from None
        return text

    def decode_result(self, value: object) -> Any:
        codec = self._typed and self._codec("return")
        return codec.decode(value) if codec else value

    def _convert(
        self,
        convert: Callable[[str | None, Any], Any],
        args: Sequence[Any],
        kwargs: Mapping[str, Any],
        piped: bool,
    ) -> Arguments:
        positional, keywords, is_guess = self._bind(len(args) + piped, *kwargs)
        # If the first parameter has a JSON type, its validation detects shifted arguments.
        if is_guess and not self._codec(self.names[0]) and any(map(self._codec, self.names)):
            raise TypeError(self._ambiguity())
        return (
            list(map(convert, positional[piped:], args)),
            {keyword: convert(keywords[keyword], value) for keyword, value in kwargs.items()},
        )

    def _encode(self, name: str | None, value: object) -> object:
        if self._typed and (codec := self._argument_codec(name, value)):
            value = codec.encode(value)
        _json.check(value, self._subject(name))
        return value

    def _decode(self, name: str | None, value: object) -> object:
        codec = self._argument_codec(name, value)
        return codec.decode(value) if codec else value

    def _subject(self, name: str | None) -> str:
        if name == "return":
            return f"the result of {self._name}"
        return f"argument {name!r} of {self._name}" if name else f"an argument of {self._name}"

    def _argument_codec(self, name: str | None, value: object) -> Codec | None:
        # `limit: int = None` is common in code that is not type-checked.
        if name is None or (value is None and self._parameters[name].default is None):
            return None
        return self._codec(name)

    def _codec(self, name: str) -> Codec | None:
        codec = self._codecs(name)
        if isinstance(codec, TypeError):
            warn_once(str(codec))
            return None
        return codec

    def _resolve(self, name: str) -> Codec | TypeError | None:
        """Returns the codec of an annotated parameter or of `return`, or the reason why it has none."""
        declared = self._declared
        annotation = declared.return_annotation if name == "return" else declared.parameters[name].annotation
        if not self._typed or annotation in (Parameter.empty, Any, "Any"):
            return None
        inner = inspect.unwrap(self._function)
        while isinstance(inner, functools.partial):
            inner = inspect.unwrap(inner.func)
        module = sys.modules.get(getattr(inner, "__module__", ""))
        namespace = getattr(inner, "__globals__", vars(module) if module else {})
        try:
            return Codec(annotation, namespace, self._subject(name))
        except TypeError as error:
            return error.with_traceback(None)

    def _match(self, count: int, *keywords: str) -> _Binding:
        _json.check(keywords, f"a keyword of {self._name}")
        for candidate in self._candidates():
            try:
                candidate.bind(*range(count), **dict.fromkeys(keywords))
            except TypeError as error:
                problem = str(error)
            else:
                is_guess = candidate is self._declared and self._could_shift(count, keywords)
                return self._binding(candidate, count, keywords)._replace(is_guess=is_guess)
        raise TypeError(f"invalid arguments for {self._name}: {problem}")

    def _could_shift(self, count: int, keywords: Sequence[str]) -> bool:
        if count and self.names and self._is_uncertain:
            with suppress(TypeError):
                self._declared.bind(*range(count + 1), **dict.fromkeys(keywords))
                return True
        return False

    def _ambiguity(self) -> str:
        return (
            f"cannot determine whether a decorator of {self._name} supplies {self.names[0]!r}: "
            "pass the arguments by keyword, or list the supplied ones in injected=[...], which can be empty"
        )

    def _candidates(self) -> Iterator[inspect.Signature]:
        """Yields the signatures that a direct call may have, starting with the most likely one."""
        if not self._is_uncertain:
            yield self._declared
            return
        wrapper = self._declared
        with suppress(ValueError):
            wrapper = _without(parameters_of(self._function, follow_wrapped=False), self._supplied)
        if wrapper.parameters.keys() <= set(self.names):
            yield wrapper
        # A parameter whose type has no JSON form, such as a database session, cannot be submitted.
        if opaque := [name for name in self.names if isinstance(self._codecs(name), UnsupportedType)]:
            yield _without(self._declared, opaque)
        yield self._declared
        if unresolved := [name for name in self.names if isinstance(self._codecs(name), TypeError)]:
            yield _without(self._declared, unresolved)
        yield wrapper

    def _binding(self, candidate: inspect.Signature, count: int, keywords: Sequence[str]) -> _Binding:
        declared = self._parameters.values()
        positional: list[str | None] = []
        for p in candidate.parameters.values():
            if p.kind is p.VAR_POSITIONAL:
                positional += [p.name if self._parameters.get(p.name) is p else None] * count
            else:
                positional.append(p.name if p.name in self.names else None)
        named = {p.name for p in declared if p.kind in (p.POSITIONAL_OR_KEYWORD, p.KEYWORD_ONLY)}
        rest = next((p.name for p in declared if p.kind is p.VAR_KEYWORD), None)
        return _Binding(positional[:count], {name: name if name in named else rest for name in keywords})


def parameters_of(function: Callable[..., Any], follow_wrapped: bool = True) -> inspect.Signature:
    options: dict[str, Any] = {}
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        # By default, an annotation with an undefined name raises `NameError`.
        options["annotation_format"] = Format.FORWARDREF
    return inspect.signature(function, follow_wrapped=follow_wrapped, **options)


def _without(signature: inspect.Signature, names: Collection[str]) -> inspect.Signature:
    return signature.replace(parameters=[p for p in signature.parameters.values() if p.name not in names])
