"""The shortcuts for JSON behave like the standard functions."""

import json

import pytest
from taskd_worker._encoding import json as _json

VALUES = [
    None,
    True,
    -0.0,
    1e300,
    2**70,
    'é"\\\n\x00😀',
    (),
    {"b": [1, {"": ()}], "a": None},
    list(range(200_000)),
]


@pytest.mark.parametrize("accelerator", [json.encoder.c_make_encoder, None])
def test_encoding_does_not_depend_on_the_accelerator(
    accelerator: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    expected = [json.dumps(value, ensure_ascii=False, separators=(",", ":")) for value in VALUES]
    monkeypatch.setattr(json.encoder, "c_make_encoder", accelerator)
    monkeypatch.setattr(_json, "_encode", _json.encoder())
    assert list(map(_json.dumps, VALUES)) == expected
    with pytest.raises(ValueError, match="not JSON compliant"):
        _json.dumps([float("nan")])
    assert "".join(_json.encoder(allow_nan=True)([float("nan")], 0)) == "[NaN]"


@pytest.mark.parametrize("text", ["[1]", "[1]\n", " [1]", "\n[1] \r\n"])
def test_whitespace_is_accepted(text: str) -> None:
    assert _json.loads(text) == [1]


@pytest.mark.parametrize("text", ["", "\n", "[1", "[1]x", "[1]\n[2]", "\ufeff[1]"])
def test_incomplete_and_extra_text_is_rejected(text: str) -> None:
    with pytest.raises(json.JSONDecodeError):
        _json.loads(text)


@pytest.mark.parametrize(
    ("text", "bytes_max", "expected"),
    [("no space left", 13, "no space left"), ("no space left", 10, "no…"), ("ééééé", 8, "éé…")],
)
def test_a_message_is_cut_between_words(text, bytes_max, expected):
    assert _json.shortened(text, bytes_max) == expected
