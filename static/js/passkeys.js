/* Passkey forms. On submit, fetch a challenge from data-options, let the browser answer it, and submit
   the answer in the field "credential". data-passkey is "create" or "get". */
"use strict";
(() => {
  const form = document.querySelector("form[data-passkey]");
  if (!form) return;
  const button = form.querySelector("button.primary");
  const message = document.getElementById("passkey-error");
  const FAILED = "The browser could not use a passkey. Try again, or use another browser or device.";
  const MESSAGES = {
    NotAllowedError:
      form.dataset.passkey === "create"
        ? "No passkey was created. The request was cancelled or timed out. Try again."
        : "No passkey was used. The request was cancelled or timed out, or this device has no passkey for this site. Try again.",
    InvalidStateError: "This device already has a passkey for your account. Use another device or security key.",
    ConstraintError: "This device cannot store a passkey. Set up a screen lock or a PIN, or use another device.",
    SecurityError: "The browser does not allow passkeys on this site. Check that the site has a trusted certificate.",
    NetworkError: "The server could not be reached. Check your connection, then try again.",
    OperationError: "The server could not start the request. Reload the page, then try again.",
  };
  const showError = (text) => {
    message.textContent = text;
  };

  if (!window.PublicKeyCredential) {
    showError("This browser does not support passkeys. Use a current version of Chrome, Edge, Firefox or Safari.");
    return;
  }

  const decode = (text) =>
    Uint8Array.from(atob(text.replaceAll("-", "+").replaceAll("_", "/")), (c) => c.charCodeAt(0));
  const encode = (buffer) =>
    btoa(String.fromCharCode(...new Uint8Array(buffer)))
      .replaceAll("+", "-")
      .replaceAll("/", "_")
      .replaceAll("=", "");

  // Returns null if the session or its confirmation has expired.
  const fetchOptions = async () => {
    const body = new URLSearchParams({ csrf: form.elements.csrf.value });
    const response = await fetch(form.dataset.options, { method: "POST", body, redirect: "manual" }).catch(() => {
      throw new DOMException("", "NetworkError");
    });
    if (response.type === "opaqueredirect") return null;
    if (!response.ok) throw new DOMException("", "OperationError");
    const options = await response.json();
    options.challenge = decode(options.challenge);
    for (const item of [options.user, ...(options.allowCredentials ?? []), ...(options.excludeCredentials ?? [])]) {
      if (item) item.id = decode(item.id);
    }
    return options;
  };
  const serialize = ({ id, rawId, type, response }) => {
    const fields = ["clientDataJSON", "attestationObject", "authenticatorData", "signature", "userHandle"]
      .filter((name) => response[name])
      .map((name) => [name, encode(response[name])]);
    return JSON.stringify({ id, rawId: encode(rawId), type, response: Object.fromEntries(fields) });
  };

  let busy = false;
  const setBusy = (value) => {
    busy = value;
    button.setAttribute("aria-disabled", value);
  };
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    if (busy) return;
    setBusy(true);
    showError("");
    try {
      const publicKey = await fetchOptions();
      // Without options, the server redirects the empty form to sign-in or confirmation.
      if (publicKey)
        form.elements.credential.value = serialize(await navigator.credentials[form.dataset.passkey]({ publicKey }));
      form.submit();
    } catch (error) {
      showError(MESSAGES[error.name] ?? FAILED);
      setBusy(false);
    }
  });
  addEventListener("pageshow", () => setBusy(false));
  button.disabled = false;
  if (button.autofocus) button.focus();
})();
