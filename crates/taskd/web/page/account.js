// The dialog for a user whom a proxy has authenticated. The proxy replaces any token, so it has no token field.
import { jobGrants } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";

/**
 * Returns the content of the dialog.
 * @param {{ who: string, role: string, sso: SsoSession }} me
 * @param {string} why The reason why an action was not permitted, if that has opened the dialog.
 */
export function account({ who, role, sso }, why) {
  const rights = [role === "denied" ? "" : role, ...jobGrants().map((grant) => `can ${grant}`)];
  return html`<h2 id="login-title">Account</h2>
    ${why ? html`<p>${why[0].toUpperCase()}${why.slice(1)}.</p>` : nothing}
    <dl class="facts">
      <dt>User</dt>
      <dd>${who}</dd>
      <dt>Access</dt>
      <dd>${rights.filter(Boolean).join("; ") || "none"}</dd>
      <dt>Groups</dt>
      <dd>${sso.groups.join(", ") || "none"}</dd>
    </dl>
    <form method="dialog">
      <div class="buttons">
        ${sso.logout_url ? html`<a class="button" href=${sso.logout_url}>Log out</a>` : nothing}
        <button autofocus>Close</button>
      </div>
    </form>`;
}
