/* Forms with hx-post. The server answers with the page's new content, with a redirect, or with an
   alert for #form-error, which leaves the input as it is. */
"use strict";
(() => {
  const isPost = ({ detail }) => detail.requestConfig.verb === "post";
  const showNoResponse = () => {
    const slot = document.getElementById("form-error");
    slot.innerHTML = `<div class="alert red" role="alert"><div><strong>
      The server did not respond, so the change may not have been made. Submit the form again.
    </strong></div></div>`;
    slot.focus();
  };

  htmx.on("htmx:beforeOnLoad", (event) => {
    // A 401 leads to the sign-in page, which would lose unsent input. A submitted form is saved first.
    if (isPost(event) || event.detail.xhr.status !== 401) return;
    const fields = document.querySelectorAll("main form[method=post] :is(input, textarea, select)");
    if ([...fields].some(window.restanteIsEdited)) event.preventDefault();
  });
  htmx.on("htmx:beforeSwap", (event) => {
    const { xhr, isError } = event.detail;
    if (!isPost(event) || !isError) return;
    // htmx ignores error responses. Show the console's own, but not those of a proxy.
    const isOwnPage =
      xhr.getResponseHeader("Restante-Version") && xhr.getResponseHeader("Content-Type")?.startsWith("text/html");
    if (isOwnPage) event.detail.shouldSwap = true;
    else showNoResponse();
  });
  htmx.on("htmx:sendError", (event) => {
    if (isPost(event)) showNoResponse();
  });
  htmx.on("htmx:afterSwap", ({ target }) => {
    if (target.id !== "page") return;
    document.dispatchEvent(new Event("restante:swapped"));
    document.dispatchEvent(new Event("restante:render-times"));
    document.getElementById("form-error")?.focus();
  });
})();
