const MAX_BUCKETS = 500;

export interface Point {
  at: number;
  value: number;
}

/** Reduces any number of points, in any order, to the minimum and maximum of a bounded number of time buckets. */
export class Buckets {
  private widthMs = 1;
  private readonly buckets = new Map<number, { min: Point; max: Point }>();
  private first: Point;
  private last: Point;

  constructor(point: Point) {
    this.first = point;
    this.last = point;
    this.fold(point);
  }

  add(point: Point) {
    if (point.at < this.first.at) this.first = point;
    if (point.at >= this.last.at) this.last = point;
    this.fold(point);
    while (this.buckets.size > MAX_BUCKETS) this.widen();
  }

  /** Includes both ends, so that a line spans its whole period and its legend shows the latest value. */
  points(): Point[] {
    const earlier = new Set([this.first, ...this.extremes()]);
    earlier.delete(this.last);
    return [...earlier, this.last];
  }

  private extremes() {
    return [...this.buckets.values()].flatMap(({ min, max }) => [min, max]);
  }

  private fold(point: Point) {
    const index = Math.floor(point.at / this.widthMs);
    const bucket = this.buckets.get(index);
    if (!bucket) this.buckets.set(index, { min: point, max: point });
    else if (point.value < bucket.min.value) bucket.min = point;
    else if (point.value > bucket.max.value) bucket.max = point;
  }

  /** Doubling the width merges whole buckets, so their extremes stay exact. */
  private widen() {
    const extremes = this.extremes();
    this.widthMs *= 2;
    this.buckets.clear();
    for (const point of extremes) this.fold(point);
  }
}
