import { useQuery } from "@tanstack/react-query";
import { api, bodyOf } from "../../api/client";
import { useScope } from "../../app/scope";
import { ErrorAlert } from "../../ui/alerts";
import { ConfirmButton, Dialog, RowButton } from "../../ui/dialog";
import { Loading } from "../../ui/Page";
import { fromBase64, Payload } from "../../ui/Payload";

function Message({ topic }: { topic: string }) {
  const params = { path: { tenant: useScope().tenant }, query: { topic } };
  const { data, error, isPending } = useQuery({
    queryKey: ["retained", params],
    queryFn: () => bodyOf(api.GET("/tenants/{tenant}/retained/message", { params })),
    refetchInterval: false,
    gcTime: 0,
  });
  return (
    <Dialog title={topic}>
      <ErrorAlert error={error} />
      {isPending && <Loading />}
      {data && <Payload bytes={fromBase64(data.payload)} size={data.size} origin={data.origin} />}
    </Dialog>
  );
}

export function MessageActions({ topic }: { topic: string }) {
  const params = { path: { tenant: useScope().tenant }, query: { topic } };
  return (
    <>
      <RowButton label="View" needs="viewer">
        <Message topic={topic} />
      </RowButton>
      <ConfirmButton
        verb="Delete"
        needs="operator"
        subject={topic}
        submit={() => api.DELETE("/tenants/{tenant}/retained/message", { params })}
      >
        New subscribers will no longer receive this message.
      </ConfirmButton>
    </>
  );
}
