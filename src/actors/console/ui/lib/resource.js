// The latest result of a request that is made again and again.

import { redraw } from "./page.js";

export class Resource {
  data = null;
  error = null;
  isLoading = false;
  /** When `data` arrived. */
  loadedAt = 0;
  #subject;
  #requests = 0;

  /** Keeps the old data until the new arrives. Of overlapping requests, only the last counts. */
  async load(request) {
    const number = ++this.#requests;
    this.isLoading = true;
    redraw();
    const result = await request().then(
      (data) => ({ data, error: null, loadedAt: Date.now() }),
      (error) => ({ error }),
    );
    if (number !== this.#requests) return;
    Object.assign(this, result, { isLoading: false });
    redraw();
  }

  /** Loads if the subject has changed, or if the revision has and no request is under way. A view may call this on each redraw. */
  follow(subject, request, revision = null) {
    const isNew = subject !== this.#subject?.subject;
    if (!isNew && (revision === this.#subject.revision || this.isLoading)) return this;
    if (isNew) Object.assign(this, { data: null, error: null });
    this.#subject = { subject, revision };
    this.load(request);
    return this;
  }
}
