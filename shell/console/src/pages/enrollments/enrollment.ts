// A tenant's enrollments and factory codes differ only in their routes. `tenant` is undefined for factory codes.
import { api, bodyOf, type Schemas } from "../../api/client";
import type { PageLoader } from "../../api/paging";

export type Enrollment = Schemas["EnrollmentView"];

export function enrollmentLoader(tenant?: string): PageLoader<Enrollment> {
  return (query) =>
    tenant
      ? api.GET("/tenants/{tenant}/enrollments", { params: { path: { tenant }, query } })
      : api.GET("/enrollments", { params: { query } });
}

export const createEnrollment = (tenant: string | undefined, body: Schemas["NewEnrollment"]) =>
  bodyOf(
    tenant
      ? api.POST("/tenants/{tenant}/enrollments", { params: { path: { tenant } }, body })
      : api.POST("/enrollments", { body }),
  );

export const deleteEnrollment = ({ tenant, name }: Enrollment) =>
  tenant
    ? api.DELETE("/tenants/{tenant}/enrollments/{name}", { params: { path: { tenant, name } } })
    : api.DELETE("/enrollments/{name}", { params: { path: { name } } });
