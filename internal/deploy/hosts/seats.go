package hosts

import (
	"context"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/hostv1"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
)

// Membership changes the members of etcd. *etcd.Store implements it.
type Membership interface {
	Members(context.Context) ([]etcd.Member, error)
	AddLearner(ctx context.Context, peerURL string) error
	Promote(context.Context, etcd.Member) error
	RemoveMember(context.Context, etcd.Member) error
}

// isCandidate reports whether a host could take a vacant seat.
func isCandidate(h *hostv1.Host) bool { return Offers(h, certs.Control) && !HasSeat(h) }

// canAdvanceSeats reports whether the control plane is incomplete although it has hosts to grow.
func canAdvanceSeats(r *hostv1.Registry) bool {
	if len(seated(r, hostv1.Seat_SEAT_CONTROL)) < maxSeats {
		hasLearner := len(seated(r, hostv1.Seat_SEAT_LEARNER)) > len(seated(r, hostv1.Seat_SEAT_VOTER))
		return hasLearner || slices.ContainsFunc(r.GetHosts(), isCandidate)
	}
	return len(seated(r, hostv1.Seat_SEAT_VOTER)) < maxSeats
}

// advanceSeats takes one step toward three voting etcd members. It changes either etcd or r, and r
// only records what etcd has done. Any control node can therefore continue after a crash.
func advanceSeats(ctx context.Context, r *hostv1.Registry, behind []string, membership Membership) error {
	isBehind := func(h *hostv1.Host) bool { return slices.Contains(behind, h.GetName()) }
	seats := seated(r, hostv1.Seat_SEAT_CONTROL)
	for _, h := range r.GetHosts() {
		// A host that has applied the latest change is known to run.
		if len(seats) < maxSeats && isCandidate(h) && !isBehind(h) {
			h.Seat = hostv1.Seat_SEAT_CONTROL.Enum()
			return nil
		}
	}

	members, err := membership.Members(ctx)
	if err != nil {
		return err
	}
	for _, m := range members {
		i := slices.IndexFunc(seats, func(h *hostv1.Host) bool { return peerURL(h) == m.PeerURL })
		switch {
		case i < 0 && m.IsLearner:
			// It was added while its host was being removed, and would block the next learner.
			return membership.RemoveMember(ctx, m)
		case i < 0 || seats[i].GetSeat() == hostv1.Seat_SEAT_VOTER:
		case !m.IsLearner:
			seats[i].Seat = hostv1.Seat_SEAT_VOTER.Enum()
			return nil
		case seats[i].GetSeat() == hostv1.Seat_SEAT_CONTROL:
			seats[i].Seat = hostv1.Seat_SEAT_LEARNER.Enum() // now the host starts its member
			return nil
		default:
			return membership.Promote(ctx, m)
		}
	}
	// Two members fail twice as often as one, so etcd grows only if it can reach three. The members
	// must also have each other's keys by then.
	if len(seats) < maxSeats || slices.ContainsFunc(seats, isBehind) {
		return nil
	}
	for _, h := range seats {
		if h.GetSeat() == hostv1.Seat_SEAT_CONTROL {
			return membership.AddLearner(ctx, peerURL(h))
		}
	}
	return nil
}

// removeMember removes a host's etcd member, if it has one.
func removeMember(ctx context.Context, h *hostv1.Host, membership Membership) error {
	members, err := membership.Members(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(members, func(m etcd.Member) bool { return m.PeerURL == peerURL(h) })
	if i < 0 {
		return nil
	}
	if !slices.ContainsFunc(members, func(m etcd.Member) bool { return m != members[i] && !m.IsLearner }) {
		return refused("%s has the only etcd member; first let three hosts join with the role control", h.GetName())
	}
	if err := membership.RemoveMember(ctx, members[i]); err != nil {
		return refused("%v; check in `pelorus host list` that the other members run, and try again", err)
	}
	return nil
}
