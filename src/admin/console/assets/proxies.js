// The table of the proxies. The admin port has no login, so it gives no host or address.

import { find, patch, table } from "./dom.js";
import { age, integer, nodes } from "./format.js";

/** @type {Record<string, (proxy: ProxyView) => import("./dom.js").Child>} */
const COLUMNS = {
  Proxy: ({ id }) => id,
  Clients: ({ clients }) => integer(clients),
  Reaches: (proxy) => nodes(proxy.nodes),
  "Connected for": ({ connected_ms }) => age(connected_ms),
};

/** @param {Frame} frame */
export function renderProxies({ proxies: { listed, unlisted } }) {
  find("proxying", HTMLElement).hidden = listed.length === 0;
  patch(find("proxies", HTMLElement), ...table(COLUMNS, listed));
  patch(find("proxies-note", HTMLElement), unlisted > 0 && `And ${integer(unlisted)} more.`);
}
