package control

import (
	"context"
	"errors"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
)

// DiffSchema implements the API.
func (s advisorService) DiffSchema(
	context.Context, *connect.Request[controlv1.DiffSchemaRequest],
) (*connect.Response[controlv1.DiffSchemaResponse], error) {
	return nil, connect.NewError(connect.CodeUnimplemented, errors.New("DiffSchema is not implemented"))
}
