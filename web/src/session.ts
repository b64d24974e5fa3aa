import type { GetSessionResponse } from "@api/control/v1/console_pb";
import type { DescMethodUnary } from "@bufbuild/protobuf";
import { createContext, useContext } from "react";
import { pathOf } from "./api";

export const SessionContext = createContext<{ session: GetSessionResponse; connected: boolean }>(null!);

export const useSession = () => useContext(SessionContext);

/** Reports whether the user's role allows a call. The control node checks each call anyway. */
export function useAllowed(target: DescMethodUnary | string) {
  return useSession().session.allowed.includes(typeof target === "string" ? target : pathOf(target));
}
