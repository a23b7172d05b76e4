import { once } from "node:events";
import { createServer, request, type IncomingMessage } from "node:http";
import { pipeline } from "node:stream";

const PREFIX = "/tools/mast/";

/** A reverse proxy that strips a sub-path and rewrites nothing else. Set `target` before the first request. */
export async function startProxy() {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const proxy = {
    url: `http://127.0.0.1:${server.address().port}${PREFIX}`,
    target: "",
    /** Requests outside the sub-path. */
    rejected: [] as string[],
    stop: () => server.close().closeAllConnections(),
  };

  function forward({ url, method, headers, socket }: IncomingMessage) {
    if (url.startsWith(PREFIX)) {
      return request(proxy.target + url.slice(PREFIX.length), { method, headers, agent: false }).on("error", () =>
        socket.destroy(),
      );
    }
    proxy.rejected.push(url);
    socket.destroy();
  }

  server.on("request", (incoming, outgoing) => {
    const upstream = forward(incoming)?.on("response", (response) =>
      response.pipe(outgoing.writeHead(response.statusCode, response.headers)),
    );
    if (upstream) incoming.pipe(upstream);
  });
  server.on("upgrade", (incoming, browser) => {
    forward(incoming)
      ?.on("upgrade", ({ headers }, broker, head) => {
        const lines = Object.entries(headers).map(([name, value]) => `${name}: ${value}\r\n`);
        browser.write(`HTTP/1.1 101 Switching Protocols\r\n${lines.join("")}\r\n`);
        browser.write(head);
        pipeline(browser, broker, browser, () => broker.destroy());
      })
      .end();
  });
  return proxy;
}
