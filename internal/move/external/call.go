package external

import (
	"context"
	"encoding/base64"
	"fmt"
	"net/http"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
)

// importHeader makes an agent answer a call for the source of an import, in place of its own
// server. It has the whole record, because the preflight needs the agent before one is stored.
const importHeader = "Pelorus-Import"

// CallOption returns the option for a client of a tablet's agent. It has no effect unless the
// tablet stands for the source of an import.
func CallOption(t *topov1.Tablet) connect.ClientOption {
	rec := t.GetSourceOf().GetImport()
	if rec == nil {
		return connect.WithClientOptions()
	}
	return connect.WithInterceptors(connect.UnaryInterceptorFunc(func(next connect.UnaryFunc) connect.UnaryFunc {
		return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
			encoded, err := proto.Marshal(rec)
			if err != nil {
				return nil, err
			}
			req.Header().Set(importHeader, base64.StdEncoding.EncodeToString(encoded))
			return next(ctx, req)
		}
	}))
}

// IsForSource reports whether a call was made with a CallOption that names an import.
func IsForSource(h http.Header) bool { return h.Get(importHeader) != "" }

// ImportOfCall returns the import that a call names.
func ImportOfCall(h http.Header) (*topov1.Import, error) {
	rec := new(topov1.Import)
	encoded, err := base64.StdEncoding.DecodeString(h.Get(importHeader))
	if err == nil {
		err = proto.Unmarshal(encoded, rec)
	}
	if err != nil {
		return nil, connect.NewError(connect.CodeInvalidArgument, fmt.Errorf("read %s: %w", importHeader, err))
	}
	return rec, nil
}
