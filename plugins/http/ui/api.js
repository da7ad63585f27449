// Requests to this node. All URLs are relative, so that a proxy may serve the page under any path.

/** An answer that is not a success, with the text that the server gave. */
export class Refused extends Error {
  constructor(problem, status) {
    super([problem.title, problem.detail, problem.hint].filter(Boolean).join(". "));
    this.status = status;
  }
}

async function request(method, path, body) {
  let answer;
  try {
    answer = await fetch(path, {
      method,
      // A plugin named `history` or `services` would answer otherwise, or its answer be cached.
      headers: { "X-Serfd-Builtin": "1", ...(body !== undefined && { "Content-Type": "application/json" }) },
      cache: "no-cache",
      body: body === undefined ? undefined : JSON.stringify(body),
    });
  } catch {
    throw new Refused({ title: "This node does not answer" }, 0);
  }
  if (!answer.ok) {
    const problem = await answer.json().catch(() => ({ title: answer.statusText }));
    throw new Refused(problem, answer.status);
  }
  return answer;
}

async function parsed(answer) {
  const text = await answer.text();
  return text ? JSON.parse(text) : null;
}

export const get = async (path) => parsed(await request("GET", path));
export const send = async (method, path, body) => parsed(await request(method, path, body));

/** Send a request whose answer is a stream; call `each` with every object in it. */
export async function stream(method, path, body, each) {
  const answer = await request(method, path, body);
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    const blocks = (rest + value).split("\n\n");
    rest = blocks.pop();
    for (const block of blocks) {
      const data = block.split("\n").filter((line) => line.startsWith("data:"));
      if (data.length) each(JSON.parse(data.map((line) => line.slice(5)).join("\n")));
    }
  }
}
