// Call a demo server with the generated Go client. Arguments: the agent's ID and secret.
package main

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"os"

	"golang.org/x/oauth2"

	api "restante"
)

func must[T any](value T, _ *http.Response, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

func main() {
	agent, secret := os.Args[1], os.Args[2]
	client, ctx := api.NewAPIClient(api.NewConfiguration()), context.Background()
	token := must(client.OAuthAPI.CreateToken(ctx).GrantType("client_credentials").
		Scope("granted").ClientId(agent).ClientSecret(secret).Execute())
	source := oauth2.StaticTokenSource(&oauth2.Token{AccessToken: token.AccessToken})
	ctx = context.WithValue(ctx, api.ContextOAuth2, source)

	_, _, err := client.RoomsAPI.GetRoom(ctx, "missing").Execute()
	if err.(*api.GenericOpenAPIError).Model().(api.Problem).Status != 404 {
		log.Panic(err)
	}

	room := must(client.RoomsAPI.CreateRoom(ctx).CreateRoomRequest(api.CreateRoomRequest{Name: "go"}).Execute())
	for _, content := range []any{"Hello", map[string]any{"order": 7}} {
		must(client.RoomsAPI.CreateRoomPost(ctx, room.RoomId).CreatePostRequest(api.CreatePostRequest{Content: content}).Execute())
	}
	must(client.RoomsAPI.ListRoomPosts(ctx, room.RoomId).Execute())

	message := api.AddressedPublication{Recipients: []string{agent}, Payload: map[string]any{"order": 7}}
	published := must(client.PublishingAPI.PublishEvents(ctx).
		PublishRequest(api.PublishRequest{AddressedPublication: &message}).Execute())
	for _, event := range must(client.ClaimsAPI.ClaimEvents(ctx, agent).ClaimRequest(api.ClaimRequest{}).Execute()).Events {
		if event.EventId == published.Events[0].EventId {
			ack := api.AckRequest{ClaimGeneration: event.ClaimGeneration, Result: event.Payload}
			must(client.ClaimsAPI.AckEvent(ctx, agent, event.EventId).AckRequest(ack).Execute())
			fmt.Println(must(client.ReceiptsAPI.GetReceipt(ctx, event.EventId).Execute()).Status)
		}
	}
}
