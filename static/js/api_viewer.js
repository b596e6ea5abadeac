/* Configures and starts Scalar, the viewer at /api/docs. This file must run before Scalar's bundle. */
"use strict";
(() => {
  const TOKEN_HELP =
    "For the demo, use the client ID and secret in `instance/demo-agent.env` or " +
    "`instance/demo-producer.env`, which `restante serve --demo` creates. " +
    "An agent's client ID is also its `agent_id`. Select **Authorize** to get a token.\n\n" +
    "With no scopes selected, an agent can read and claim, and a service gets all of its scopes. " +
    "The listed agent scopes are templates. To request one, add it with **Add Scope** and your " +
    "project's name, such as `agent:demo:publish`. Then select it in the list.";

  // Zod, which Scalar includes, otherwise tests whether eval works. That test violates the CSP.
  globalThis.__zod_globalConfig = { jitless: true };

  // Scalar adds the nonce only to its main style sheet, and not to those of its theme or editor.
  const nonce = document.querySelector("meta[property=csp-nonce]").content;
  const createElement = document.createElement.bind(document);
  document.createElement = (...options) => {
    const element = createElement(...options);
    if (element instanceof HTMLStyleElement) element.nonce = nonce;
    return element;
  };

  // Scalar's options cannot fix these accessibility errors in its markup.
  const repairMarkup = () => {
    const find = (selector) => document.querySelectorAll(selector);
    for (const input of find("[role=combobox][contenteditable]:not([aria-expanded])")) input.ariaExpanded = "false";
    for (const toggle of find("button[id^=headlessui-disclosure-button]:not([aria-label]):has(> svg:only-child)")) {
      if (!toggle.textContent.trim()) toggle.ariaLabel = "Show details";
    }
    // A button cannot contain links. The expanded response shows the same links.
    for (const link of find("button.parameter-item-trigger a[href]")) link.replaceWith(link.textContent);
  };

  document.addEventListener("DOMContentLoaded", () => {
    const viewer = document.getElementById("viewer");
    new MutationObserver(repairMarkup).observe(viewer, {
      subtree: true,
      childList: true,
      attributeFilter: ["aria-expanded"],
    });
    Scalar.createApiReference(viewer, {
      url: viewer.dataset.documentUrl,
      // The CSP allows only this origin, which can differ from the server's public URL.
      servers: [{ url: location.origin }],
      // Send no console cookie, and keep the browser from asking for a password after a 401.
      customFetch: (input, options) => fetch(input, { ...options, credentials: "omit" }),
      authentication: {
        preferredSecurityScheme: "token",
        securitySchemes: { token: { description: TOKEN_HELP } },
      },
      persistAuth: false,

      // Turn off everything that uses Scalar's hosted services.
      agent: { disabled: true },
      mcp: { disabled: true },
      hideClientButton: true,
      proxyUrl: "",
      showDeveloperTools: "never",
      telemetry: false,
      withDefaultFonts: false,

      defaultOpenFirstTag: false,
      documentDownloadType: "direct",
      featuredClients: ["shell/curl", "python/requests", "js/fetch"],
      generateOperationSlug: ({ operationId }) => operationId,
      modelsSectionLabel: "Schemas",
      orderSchemaPropertiesBy: "preserve",
    });
  });
})();
