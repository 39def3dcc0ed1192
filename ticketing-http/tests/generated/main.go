// Uses every operation and field of the client that openapi-generator writes to ./ticketing.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"

	api "example/ticketing"
)

const holderID = "7d444840-9dc0-41d1-b245-5ffdce74fad2"
const waiterID = "e902893a-9d22-4c7e-a7b8-d6e313b71d9f"

func must[T any](reply T, _ any, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return reply
}

func main() {
	config := api.NewConfiguration()
	config.Servers = api.ServerConfigurations{{URL: os.Getenv("TICKETING_URL")}}
	client := api.NewAPIClient(config).DefaultAPI
	ctx := context.WithValue(context.Background(), api.ContextAccessToken, os.Getenv("TICKETING_SECRET"))
	keys := []string{"a", "b"}

	ready := must(client.Ready(ctx).Execute())
	held := must(client.Acquire(ctx).AcquireRequest(api.AcquireRequest{
		Keys: keys, Lease: api.PtrFloat64(200), Label: api.PtrString("go"), RequestId: api.PtrString(holderID),
	}).Execute())

	waiter := api.AcquireRequest{
		Key: &keys[0], Wait: api.PtrFloat64(600), Poll: api.PtrFloat64(2), RequestId: api.PtrString(waiterID),
	}
	var problem api.Problem
	for range 2 {
		var failure *api.GenericOpenAPIError
		if _, _, err := client.Acquire(ctx).AcquireRequest(waiter).Execute(); !errors.As(err, &failure) {
			log.Fatalf("expected an error response, got %v", err)
		}
		problem = failure.Model().(api.Problem)
		waiter.SetWait(float64(problem.GetWait()))
		waiter.Position = problem.Position
	}
	cancelled := must(client.Cancel(ctx).CancelRequest(api.CancelRequest{RequestId: waiterID}).Execute())

	renewed := must(client.Renew(ctx).RenewRequest(api.RenewRequest{
		Keys: keys, Token: held.Token, RequestId: held.RequestId, Lease: api.PtrFloat64(250),
	}).Execute())
	released := must(client.Release(ctx).ReleaseRequest(api.ReleaseRequest{
		Keys: keys, Token: held.Token, RequestId: &held.RequestId,
	}).Execute())
	fmt.Println(ready.Ready, held.Token, held.ValidFor > 100, problem.Code, problem.HasPosition(),
		cancelled.Cancelled, renewed.ValidFor > 200, released.Released)
}
