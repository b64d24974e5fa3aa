package hosts

import (
	"bytes"
	"slices"

	"go.yaml.in/yaml/v4"

	"github.com/pelorusdb/pelorus/internal/api/hostv1"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// requestRotation asks for passwords that no host knows yet. A rotation in progress does not count,
// because its passwords have been handed out.
func requestRotation(r *hostv1.Registry) {
	r.RotationDue = new(true)
	r.Rotating = new(true)
}

// advanceRotation takes the next step. All hosts and tablets must have applied the previous one.
func advanceRotation(r *hostv1.Registry) error {
	current, err := credentials.Parse(r.GetCredentials())
	if err != nil {
		return err
	}
	if current.NextStep() == credentials.Add {
		if !r.GetRotationDue() {
			r.Rotating = nil
			r.RotationForced = nil
			r.Evicted = nil
			return nil
		}
		r.RotationDue = nil
	}
	r.Credentials, err = yaml.Marshal(current.Rotate())
	return err
}

// laggingTablets returns the tablets whose servers may not have the registry's passwords. Those of
// removed hosts never will.
func laggingTablets(r *hostv1.Registry, tablets []Tablet) ([]string, error) {
	current, err := credentials.Parse(r.GetCredentials())
	if err != nil {
		return nil, err
	}
	var aliases []string
	for _, t := range tablets {
		isOnHost := slices.ContainsFunc(r.GetHosts(), func(h *hostv1.Host) bool { return h.GetAddress() == t.Address })
		if isOnHost && t.Credentials != current.Fingerprint() {
			aliases = append(aliases, t.Alias)
		}
	}
	slices.Sort(aliases)
	return aliases, nil
}

// rotateCA takes one of the steps of `pelorus security certs rotate --ca`. Repeating one changes
// nothing.
func rotateCA(r *hostv1.Registry, step string) error {
	signer, err := certs.Parse(r.GetSigner())
	if err != nil {
		return err
	}
	onlySigner := certs.Encode(signer...)
	isAdded := len(r.GetNextSigner()) > 0
	isSwitched := !isAdded && !bytes.Equal(r.GetTrustedCas(), onlySigner)
	switch {
	case step == "add" && isAdded, step == "switch" && isSwitched:
	case step == "add" && !isSwitched:
		next, pair, err := certs.NewCA()
		if err != nil {
			return err
		}
		r.NextSigner = pair
		r.TrustedCas = certs.Encode(signer[0], next)
	case step == "switch" && isAdded:
		r.Signer = r.GetNextSigner()
		r.NextSigner = nil
	case step == "retire" && !isAdded:
		r.TrustedCas = onlySigner
	default:
		return refused("%.20q is not the next step; a CA is replaced by add, switch and retire", step)
	}
	return nil
}
