package hosts

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/time/rate"

	"github.com/pelorusdb/pelorus/internal/api/hostv1"
	"github.com/pelorusdb/pelorus/internal/base/audit"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/security/access"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/reload"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// MaxRequestBytes limits a request, and so the access file. Some callers are anonymous.
	MaxRequestBytes = 256 << 10
	// SyncWait is how long SyncHost waits for a change.
	SyncWait = 10 * time.Second
	// confirmWait is how long a call waits for hosts to apply a change.
	confirmWait     = 10 * time.Second
	confirmInterval = 100 * time.Millisecond
	// minValidity leaves several calls of SyncHost for a renewal.
	minValidity = time.Minute
	// Unknown join tokens are looked up in etcd, and audited, at this rate.
	unknownTokensPerSecond, unknownTokenBurst = 2, 50
)

func denied(err error) error { return connect.NewError(connect.CodePermissionDenied, err) }

// caller returns the host that has sent a request. The listener's list of keys can lag behind r.
func caller(ctx context.Context, r *hostv1.Registry) (*hostv1.Host, error) {
	peer := transport.PeerOf(ctx)
	h := Find(r, peer.Identity.Name)
	if h == nil || certs.Fingerprint(peer.Cert.RawSubjectPublicKeyInfo) != Fingerprint(h) {
		return nil, denied(fmt.Errorf("%s is not a host of this cluster", peer.Identity))
	}
	return h, nil
}

// own returns the host of this control node.
func (m *Manager) own(r *hostv1.Registry) *hostv1.Host {
	for _, h := range seated(r, hostv1.Seat_SEAT_CONTROL) {
		if h.GetRecipient() == m.Store.key.Recipient().String() {
			return h
		}
	}
	return nil
}

// GetTrust implements the API.
func (m *Manager) GetTrust(
	_ context.Context, req *connect.Request[hostv1.GetTrustRequest],
) (*connect.Response[hostv1.GetTrustResponse], error) {
	r := m.Store.cached().registry
	if r == nil {
		return nil, connect.NewError(connect.CodeUnavailable, errors.New("the control node is starting"))
	}
	return connect.NewResponse(&hostv1.GetTrustResponse{
		TrustedCas: r.GetTrustedCas(), Removed: new(slices.Contains(r.GetRemovedKeys(), req.Msg.GetFingerprint())),
	}), nil
}

// JoinHost implements the API.
func (m *Manager) JoinHost(
	ctx context.Context, req *connect.Request[hostv1.JoinHostRequest],
) (*connect.Response[hostv1.JoinHostResponse], error) {
	if !transport.PeerOf(ctx).TLS {
		return nil, denied(errors.New("joining requires TLS"))
	}
	claimed := req.Msg.GetHost()
	authorize := func(r *hostv1.Registry) (*hostv1.JoinToken, error) {
		return checkToken(r, req.Msg.GetToken(), claimed, req.Peer().Addr, time.Now())
	}
	m.joinsOnce.Do(func() { m.joins = rate.NewLimiter(unknownTokensPerSecond, unknownTokenBurst) })
	if _, err := authorize(m.Store.cached().registry); err != nil && !m.joins.Allow() {
		return nil, err
	}
	r, err := m.Store.update(ctx, func(r *hostv1.Registry) error {
		token, err := authorize(r)
		if err != nil {
			return err
		}
		isRepeated := Find(r, claimed.GetName()) != nil
		if err := add(r, claimed); err != nil || isRepeated {
			return err
		}
		useToken(token, claimed)
		return m.Cluster.AdmitProvider(ctx, claimed.GetName())
	})
	entry := audit.Entry{
		Actor: "join-token", Peer: req.Peer().Addr, Action: "JoinHost", Object: fmt.Sprintf("%.64s", claimed.GetName()),
		Result: audit.OK,
	}
	if err != nil {
		entry.Result = audit.Denied
		entry.Detail = err.Error()
	}
	m.Audit.Record(entry)
	if err != nil {
		return nil, err
	}
	full, err := Configure(r, Find(r, claimed.GetName()), nil, time.Now())
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&hostv1.JoinHostResponse{Config: &hostv1.Config{
		Host: full.Host, TrustedCas: full.TrustedCas, Peers: full.Peers, Controls: full.Controls,
		Certificates: map[string][]byte{string(certs.Host): full.Certificates[string(certs.Host)]},
	}}), nil
}

// SyncHost implements the API.
func (m *Manager) SyncHost(
	ctx context.Context, req *connect.Request[hostv1.SyncHostRequest],
) (*connect.Response[hostv1.SyncHostResponse], error) {
	applied := req.Msg.GetGeneration()
	timeout := time.After(SyncWait)
	for {
		latest := m.Store.cached()
		r := latest.registry
		if r.GetGeneration() < max(applied, 1) {
			return nil, connect.NewError(connect.CodeUnavailable, errors.New("this control node lags behind"))
		}
		h, err := caller(ctx, r)
		if err != nil {
			return nil, err
		}
		certificates, renewed, err := renew(r, h, req.Msg.GetCertificates(), time.Now())
		if err != nil {
			return nil, err
		}
		// This needs no etcd, whose own certificates may be the ones that are due.
		if renewed || r.GetGeneration() > applied {
			config, err := Configure(r, h, certificates, time.Now())
			return connect.NewResponse(&hostv1.SyncHostResponse{Config: config}), err
		}
		// If this node is cut off from etcd, the error sends the host to one that is current.
		if err := m.Store.setApplied(ctx, h.GetName(), applied); err != nil {
			return nil, err
		}
		select {
		case <-latest.superseded:
		case <-timeout:
			return connect.NewResponse(&hostv1.SyncHostResponse{}), nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// CreateJoinToken implements the API.
func (m *Manager) CreateJoinToken(
	ctx context.Context, req *connect.Request[hostv1.CreateJoinTokenRequest],
) (*connect.Response[hostv1.CreateJoinTokenResponse], error) {
	var token string
	r, err := m.Store.update(ctx, func(r *hostv1.Registry) (err error) {
		token, err = addToken(r, req.Msg, time.Now())
		return err
	})
	if err != nil {
		return nil, err
	}
	control := Addr(m.own(r), ControlPort)
	return connect.NewResponse(&hostv1.CreateJoinTokenResponse{Token: &token, Control: &control}), nil
}

// RevokeJoinTokens implements the API.
func (m *Manager) RevokeJoinTokens(
	ctx context.Context, _ *connect.Request[hostv1.RevokeJoinTokensRequest],
) (*connect.Response[hostv1.RevokeJoinTokensResponse], error) {
	_, err := m.Store.update(ctx, func(r *hostv1.Registry) error {
		revokeTokens(r)
		return nil
	})
	return connect.NewResponse(&hostv1.RevokeJoinTokensResponse{}), err
}

// ListHosts implements the API.
func (m *Manager) ListHosts(
	ctx context.Context, _ *connect.Request[hostv1.ListHostsRequest],
) (*connect.Response[hostv1.ListHostsResponse], error) {
	r, _, err := m.Store.load(ctx)
	if err != nil {
		return nil, err
	}
	res := &hostv1.ListHostsResponse{Hosts: r.GetHosts()}
	if res.Behind, err = m.Store.behind(ctx, r.GetHosts(), r.GetGeneration()); err != nil {
		return nil, err
	}
	if r.GetRotating() {
		state := "the internal passwords are being replaced"
		if lagging, err := m.lagging(ctx, r); err != nil {
			state += ", but " + err.Error()
		} else if len(lagging) > 0 {
			state += ", which waits for " + prose.List(lagging, 10)
		}
		res.Rotation = &state
	}
	return connect.NewResponse(res), nil
}

// removalRetries is how often a removal repeats its change of the registry, a second apart.
const removalRetries = 10

// RemoveHost implements the API.
func (m *Manager) RemoveHost(
	ctx context.Context, req *connect.Request[hostv1.RemoveHostRequest],
) (*connect.Response[hostv1.RemoveHostResponse], error) {
	name := req.Msg.GetName()
	wasRegistered := false
	isMemberRemoved := false
	edit := func(r *hostv1.Registry) error {
		h := Find(r, name)
		if h == nil {
			return nil
		}
		wasRegistered = true
		if h == m.own(r) {
			return refused("a control node cannot remove its own host; run the command on another host")
		}
		if !req.Msg.GetForce() {
			if err := m.checkUnused(ctx, h); err != nil {
				return err
			}
		}
		// The member goes first. Without its key, it could not vote for its own removal.
		if err := removeMember(ctx, h, m.Membership); err != nil {
			return err
		}
		isMemberRemoved = true
		remove(r, h)
		return nil
	}
	_, err := m.Store.update(ctx, edit)
	// The stopping member fails the requests that still reach it, and it may have been the leader.
	for attempt := 0; err != nil && isMemberRemoved && attempt < removalRetries; attempt++ {
		_ = retry.Sleep(ctx, time.Second) // update reports the end of ctx
		_, err = m.Store.update(ctx, edit)
	}
	if err != nil {
		return nil, err
	}
	// This also finishes an interrupted call, which has left no host in the registry.
	err = m.Cluster.RemoveProvider(ctx, name)
	isUnknown := errors.Is(err, topo.ErrNotFound)
	switch {
	case isUnknown && !wasRegistered:
		return nil, errcode.New(errcode.RecordMissing, "host", name)
	case err != nil && !isUnknown:
		return nil, err
	}
	_, err = m.Store.etcd.Txn(ctx, nil, []topo.Op{{Key: appliedPrefix + name, Delete: true}})
	return connect.NewResponse(&hostv1.RemoveHostResponse{}), err
}

func (m *Manager) checkUnused(ctx context.Context, h *hostv1.Host) error {
	tablets, err := m.Cluster.Tablets(ctx)
	for _, t := range tablets {
		switch {
		case t.Address != h.GetAddress():
		case t.IsPrimary:
			return refused("%s has the primary %s; run `pelorus host drain %[1]s`, or wait for the failover",
				h.GetName(), t.Alias)
		case t.Responds:
			return refused("%s still runs tablet %s; run `pelorus host drain %[1]s --evacuate`, or pass --force "+
				"to leave its shards with a replica less", h.GetName(), t.Alias)
		}
	}
	return err
}

// RotateSecrets implements the API.
func (m *Manager) RotateSecrets(
	ctx context.Context, req *connect.Request[hostv1.RotateSecretsRequest],
) (*connect.Response[hostv1.RotateSecretsResponse], error) {
	msg := req.Msg
	_, err := m.Store.update(ctx, func(r *hostv1.Registry) error {
		if validity := msg.GetCertificateValidity(); validity != nil {
			if validity.AsDuration() < minValidity || validity.AsDuration() > 5*certs.DefaultValidity {
				return invalid("the lifetime of certificates must be between a minute and five years")
			}
			r.CertificateValidity = validity
		}
		if msg.GetPasswords() {
			// Forcing a rotation that is stuck does not ask for a second one.
			if !r.GetRotating() || !msg.GetForce() {
				requestRotation(r)
			}
			r.RotationForced = msg.Force
		}
		if msg.GetCaStep() == "" {
			return nil
		}
		behind, err := m.awaitApplied(ctx, r.GetHosts(), r.GetGeneration())
		if err != nil {
			return err
		}
		if len(behind) > 0 && !msg.GetForce() {
			return refused("the latest change has not reached %s; a host that misses a step must join again",
				prose.List(behind, 10))
		}
		return rotateCA(r, msg.GetCaStep())
	})
	return connect.NewResponse(&hostv1.RotateSecretsResponse{}), err
}

// awaitApplied waits until the processes of some hosts use a generation. After confirmWait, it
// returns the names of the hosts that lack it.
func (m *Manager) awaitApplied(ctx context.Context, hosts []*hostv1.Host, generation uint64) ([]string, error) {
	var behind []string
	deadline := time.Now().Add(confirmWait)
	err := retry.Poll(ctx, confirmInterval, func() (_ bool, err error) {
		behind, err = m.Store.behind(ctx, hosts, generation)
		return err == nil && (len(behind) == 0 || time.Now().After(deadline)), err
	})
	if err != nil {
		return nil, err
	}
	return behind, retry.Sleep(ctx, reload.Interval)
}

// ReadAccessFile implements the API.
func (m *Manager) ReadAccessFile(
	ctx context.Context, _ *connect.Request[hostv1.ReadAccessFileRequest],
) (*connect.Response[hostv1.ReadAccessFileResponse], error) {
	r, _, err := m.Store.load(ctx)
	return connect.NewResponse(&hostv1.ReadAccessFileResponse{Text: r.GetAccessFile()}), err
}

// WriteAccessFile implements the API.
func (m *Manager) WriteAccessFile(
	ctx context.Context, req *connect.Request[hostv1.WriteAccessFileRequest],
) (*connect.Response[hostv1.WriteAccessFileResponse], error) {
	text := req.Msg.GetText()
	if _, err := access.ParseFile(text); err != nil {
		return nil, invalid("access file: %v", err)
	}
	r, err := m.Store.update(ctx, func(r *hostv1.Registry) error {
		if !bytes.Equal(r.GetAccessFile(), req.Msg.GetPrevious()) && !bytes.Equal(r.GetAccessFile(), text) {
			return fmt.Errorf("the access file was %w; run the command again", topo.ErrConflict)
		}
		r.AccessFile = text
		return nil
	})
	if err != nil {
		return nil, err
	}
	behind, err := m.awaitApplied(ctx, seated(r, hostv1.Seat_SEAT_CONTROL), r.GetGeneration())
	return connect.NewResponse(&hostv1.WriteAccessFileResponse{Behind: behind}), err
}
