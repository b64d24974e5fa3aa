package trash

import (
	"context"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// SaveCopy implements the API.
func (s *Service) SaveCopy(
	ctx context.Context, req *connect.Request[tabletv1.SaveCopyRequest],
) (*connect.Response[tabletv1.SaveCopyResponse], error) {
	r := req.Msg.GetRecord()
	err := s.change(ctx, r.GetDatabase().GetName(), func(ctx context.Context, c server) error {
		stored, err := c.load(ctx, r.GetId(), r.GetDatabase().GetName())
		// The agent may have dropped some of the tables while the control node filled others.
		wasReleased := stored.GetDiscarded() || stored == nil && r.GetComplete()
		switch {
		case err != nil:
			return err
		case wasReleased:
			return errcode.New(errcode.NoSuchDropped, r.GetId())
		case stored.GetComplete(): // a delayed call must not erase the progress of a restore
			return nil
		}
		// The record comes first, so that the agent releases the database if the copy is abandoned.
		if err := c.save(ctx, r); err != nil || r.GetComplete() {
			return err
		}
		return c.write(ctx, unseen+"CREATE DATABASE IF NOT EXISTS "+value.Ident(holdingDatabase(r)))
	})
	return connect.NewResponse(new(tabletv1.SaveCopyResponse)), err
}
