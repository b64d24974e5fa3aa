// Package sourceusers is a placeholder; the branch "forward" replaces it. Delete this file when merging.
package sourceusers

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/topo"
)

type Plan struct{ Notes []string }

func Read(context.Context, *client.Conn, []string) (*Plan, error) { return &Plan{}, nil }
func (*Plan) Names() []string                                     { return nil }
func (*Plan) Apply(context.Context, *topo.Topo) ([]string, []string, error) {
	return nil, nil, nil
}
