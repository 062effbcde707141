// Shows the conversation. Questions and answers are only ever inserted as text, never as markup.
const form = document.querySelector("form");
const button = form.querySelector("button");
const error = document.querySelector("#error");

/** Adds a turn to the page, and resolves when its answer is final. */
async function show(turn) {
  const item = document.querySelector("#turn").content.firstElementChild.cloneNode(true);
  const [question, answer, status] = item.children;
  question.textContent = turn.question;
  answer.textContent = turn.answer;
  document.querySelector("#turns").append(item);
  if (turn.answer === null) await follow(turn.id, answer, status);
}

/** Reads an answer from its beginning. After a lost connection, EventSource resumes with Last-Event-ID. */
function follow(id, answer, status) {
  const source = new EventSource(`turns/${id}/events`);
  const on = (name, handle) => source.addEventListener(name, ({ data }) => handle(JSON.parse(data)));
  let hasGap = false;
  const showStatus = () => (status.textContent = hasGap ? "Waiting for the complete answer…" : "Answering…");
  showStatus();
  source.onopen = showStatus;

  on("attempt", () => {
    answer.textContent = "";
    hasGap = false;
    showStatus();
  });
  on("text", ({ text }) => {
    // Text that continued after a missing part would mislead the reader.
    if (!hasGap) answer.append(text);
  });
  on("gap", () => {
    hasGap = true;
    showStatus();
  });

  return new Promise((resolve) => {
    const finish = (text, remark) => {
      source.close();
      answer.textContent = text;
      status.textContent = remark;
      resolve();
    };
    on("answer", ({ text }) => finish(text, ""));
    on("failed", () => finish("", "There is no answer. Please ask again."));
    source.onerror = () => {
      // EventSource does not reconnect after an error response, such as that of a proxy.
      if (source.readyState === EventSource.CLOSED)
        finish(answer.textContent, "Reload the page to continue.");
      else status.textContent = "Reconnecting…";
    };
  });
}

async function fetchTurns(options) {
  const response = await fetch("turns", options);
  if (!response.ok) throw new Error(`status ${response.status}`);
  return response.json();
}

/** Runs `work` while no further question can be sent, and reports its failure. */
async function whileBusy(work) {
  button.disabled = true;
  error.textContent = "";
  await work().catch(({ message }) => (error.textContent = `The request failed: ${message}`));
  button.disabled = false;
}

form.onsubmit = (event) => {
  event.preventDefault();
  whileBusy(async () => {
    const body = JSON.stringify({ question: form.question.value });
    const turn = await fetchTurns({ method: "POST", headers: { "Content-Type": "application/json" }, body });
    form.reset();
    await show(turn);
  });
};

whileBusy(async () => Promise.all((await fetchTurns()).map(show)));
