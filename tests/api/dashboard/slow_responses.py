"""
Delays the responses that a page gets about keys.  The member serves each request at
once, so a response that is held may be outdated when it arrives.
"""

from typing import Any

from tests.support.processes import until

_GATE = r"""
{
  const fetch = window.fetch;
  window.__held = null;
  window.fetch = async (url, options) => {
    const answer = await fetch(url, options);
    if (!/\/_\/(kv\/|history)/.test(url)) return answer;
    const body = await answer.arrayBuffer();
    if (window.__held) await new Promise((resume) => window.__held.push(resume));
    return new Response(answer.status === 204 ? null : body, answer);
  };
}
"""


def prepare(page: Any) -> None:
    """Call this before the page is loaded."""
    page.add_init_script(_GATE)


def hold(page: Any) -> None:
    page.evaluate("() => { window.__held ??= []; }")


def await_held(page: Any) -> None:
    until(lambda: page.evaluate("window.__held.length"), "a response is held")


def release(page: Any) -> None:
    """Deliver the held responses, the newest first, and hold no more."""
    page.evaluate(
        """() => {
            for (const resume of window.__held?.reverse() ?? []) resume();
            window.__held = null;
        }"""
    )
