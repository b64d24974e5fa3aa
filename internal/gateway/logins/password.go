package logins

import (
	"slices"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// maxFormerPasswords limits passwords.former.
const maxFormerPasswords = 2

// password is one password of an account. It keeps its identity, and so its cache, when it becomes
// the account's old password.
type password struct {
	stored   *topov1.Password
	cached   atomic.Pointer[[]byte] // wire.HashSHA2 of a salted password, after its first use
	replaced atomic.Bool            // it is no longer the account's current password
}

// verifier adds the cache of caching_sha2_password to the stored hashes.
func (p *password) verifier() wire.Account {
	v := (&users.Account{Password: p.stored}).Verifier()
	if hash := p.cached.Load(); hash != nil {
		v.SHA2Hash = *hash
	}
	return v
}

// matchesQuickly is like matches without the slow, salted hash.
func (p *password) matchesQuickly(proof wire.Proof) bool {
	v := p.verifier()
	if v.Verify != nil && v.SHA2Hash == nil {
		return false
	}
	v.Verify = nil
	return proof.Matches(v)
}

func (p *password) matches(proof wire.Proof) bool {
	if p.matchesQuickly(proof) {
		return true
	}
	// This runs even if the cache has refused the password, so that a user who has logged in takes
	// as long as an unknown one.
	v := p.verifier()
	if v.Verify == nil || !proof.Matches(v) {
		return false
	}
	if proof.IsCleartext() {
		p.cached.Store(new(wire.HashSHA2(string(proof.Password))))
	}
	return true
}

// passwords is an immutable version of an account's passwords.
type passwords struct {
	// valid has the current password, and then any old one.
	valid []*password
	// former has the latest ones that this gateway has seen become invalid. They never log in.
	former []*password
}

// update returns the version with the stored passwords, which is ps itself if nothing has changed.
func (ps *passwords) update(stored []*topov1.Password) *passwords {
	next := new(passwords)
	for _, s := range stored {
		p := &password{stored: s}
		if i := slices.IndexFunc(ps.valid, func(p *password) bool { return proto.Equal(p.stored, s) }); i >= 0 {
			p = ps.valid[i]
		}
		next.valid = append(next.valid, p)
	}
	if slices.Equal(next.valid, ps.valid) {
		return ps
	}
	for _, p := range slices.Concat(ps.valid, ps.former) {
		p.replaced.Store(p != next.valid[0])
		if !slices.Contains(next.valid, p) && len(next.former) < maxFormerPasswords {
			next.former = append(next.former, p)
		}
	}
	return next
}

// offer returns the account from which the handshake selects a plugin that suits both passwords.
func (ps *passwords) offer() wire.Account {
	v := ps.valid[0].verifier()
	for _, p := range ps.valid[1:] {
		old := p.verifier()
		// A password that was copied from a server has only the hash of its own plugin.
		if old.Ed25519Key == nil {
			v.Ed25519Key = nil
		}
		isSalted := v.Verify != nil
		if !isSalted && old.SHA2Hash == nil {
			v.SHA2Hash = nil
		}
		// Clients of the old password keep the fast path before anyone has used the new one.
		if isSalted && v.SHA2Hash == nil {
			v.SHA2Hash = old.SHA2Hash
		}
	}
	return v
}

// find returns the valid password that the client has proved, or nil.
func (ps *passwords) find(proof wire.Proof) *password {
	for _, p := range ps.valid {
		if p.matches(proof) {
			return p
		}
	}
	return nil
}

// isNoGuess reports whether the refusal of a proof tells nothing about a valid password.
func (ps *passwords) isNoGuess(proof wire.Proof) bool {
	hasNoSecret := ps.valid[0].stored == nil
	return hasNoSecret || slices.ContainsFunc(ps.former, func(p *password) bool { return p.matchesQuickly(proof) })
}
