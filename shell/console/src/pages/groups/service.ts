/** The service whose backlog a group holds, if any. The broker names such a group `$service:NAME:FILTER`. */
export const serviceOf = (group: string): string | undefined => /^\$service:([^:]+):/.exec(group)?.[1];

export function groupTitle(group: string): string {
  const service = serviceOf(group);
  return service ? `Service ${service}` : group;
}
